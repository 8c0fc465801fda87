package ordain;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.UUID;

/** Waits for what participants make of transactions, and gives the outcomes of one participant. Thread-safe. */
public final class Outcomes implements AutoCloseable {
    private static final int OPEN = 50;
    private static final int TICKET = 51;
    private static final int ASK = 52;
    private static final int TAKE = 53;
    private static final int CANCEL = 54;
    private static final int GIVE = 55;
    private static final int NEXT_QUESTION = 56;

    private final Handle handle;

    /**
     * Somebody waits for an outcome that is not in memory. Give it again if you have stored it; otherwise do nothing.
     *
     * @param order the transaction's order number
     * @param number which of its outcomes
     */
    public record Question(long order, int number) {}

    private Outcomes(Config config, long participant) {
        handle = new Handle(Native.run(OPEN, Codec.config(config, 0, 8).putLong(participant)).getLong());
    }

    /** Makes one that only asks. It does not wait for a server. */
    public static Outcomes open(Config config) {
        return new Outcomes(config, -1);
    }

    /** Makes a responder, which also gives this participant's outcomes. Keep a thread in {@link #nextQuestion}. */
    public static Outcomes respondFor(Config config, long participant) {
        return new Outcomes(config, Integer.toUnsignedLong(Codec.participant(participant)));
    }

    static String ticket(long order, long tsNs, UUID tx, long sender, List<Part> parts) {
        ByteBuffer input = ByteBuffer.allocate(40 + 4 * parts.size()).putLong(order).putLong(tsNs);
        Codec.put(input, tx).putLong(sender);
        parts.forEach(part -> input.putInt(Codec.participant(part.id())));
        return Codec.text(Native.run(TICKET, input));
    }

    private static ByteBuffer subject(String ticket, int number, int more) {
        ByteBuffer text = Codec.text(Objects.requireNonNull(ticket, "ticket")).flip();
        OrdainException.within("number", number, 0, 255);
        return ByteBuffer.allocate(text.limit() + 4 + more).put(text).putInt(number);
    }

    /** Waits for a participant's outcome of this number. After {@link ErrorCode#TIMEOUT}, ask again. */
    public byte[] await(String ticket, long participant, int number, Duration timeout) {
        ByteBuffer question = subject(ticket, number, 12).putInt(Codec.participant(participant));
        int id = handle.run(ASK, question.putLong(Codec.nanos("timeout", timeout))).getInt();
        while (!Thread.currentThread().isInterrupted()) {
            ByteBuffer reply = handle.run(TAKE, ByteBuffer.allocate(12).putInt(id).putLong(Handle.SLICE_NS));
            if (reply.hasRemaining()) {
                return Codec.bytes(reply);
            }
        }
        handle.run(CANCEL, ByteBuffer.allocate(4).putInt(id));
        throw OrdainException.interrupted(true);
    }

    /** Gives an outcome of up to 1,024 bytes. Store it with its ticket, to give it again for a later question. */
    public void give(String ticket, int number, byte[] outcome) {
        giveAll(Map.of(Objects.requireNonNull(ticket, "ticket"), Objects.requireNonNull(outcome, "outcome")), number);
    }

    /** Gives an outcome for each ticket. They share datagrams. Those before an invalid one are given. */
    public void giveAll(Map<String, byte[]> outcomes, int number) {
        ByteArrayOutputStream all = new ByteArrayOutputStream();
        outcomes.forEach((ticket, outcome) -> {
            ByteBuffer encoded = subject(ticket, number, 4 + outcome.length).putInt(outcome.length).put(outcome);
            all.writeBytes(encoded.array());
        });
        handle.run(GIVE, ByteBuffer.wrap(all.toByteArray()).position(all.size()));
    }

    /** A question that only your storage can answer. Empty if none came within the wait. */
    public Optional<Question> nextQuestion(Duration wait) {
        long waitNs = Codec.nanos("wait", wait);
        for (long begun = System.nanoTime(); !Thread.currentThread().isInterrupted();) {
            long left = Math.max(0, waitNs - (System.nanoTime() - begun));
            ByteBuffer reply =
                    handle.run(NEXT_QUESTION, ByteBuffer.allocate(8).putLong(Math.min(left, Handle.SLICE_NS)));
            if (reply.hasRemaining()) {
                return Optional.of(new Question(reply.getLong(), reply.getInt()));
            }
            if (left <= Handle.SLICE_NS) {
                return Optional.empty();
            }
        }
        throw OrdainException.interrupted(false);
    }

    /** Calls that wait fail with {@link ErrorCode#CLOSED}. */
    @Override
    public void close() {
        handle.close(0);
    }
}
