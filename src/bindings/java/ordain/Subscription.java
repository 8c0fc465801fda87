package ordain;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** A participant's transactions after a position, without gaps. It outlasts failures of servers. Thread-safe. */
public final class Subscription implements AutoCloseable {
    private final Handle handle;
    private volatile long silenceNs;

    private Subscription(Handle handle) {
        this.handle = handle;
    }

    /** Subscribes. It does not wait for a server. */
    public static Subscription open(Config config, long participant, Position position) {
        ByteBuffer input = Codec.config(Objects.requireNonNull(config, "config")).putInt(Codec.participant(participant));
        Codec.put(input, Objects.requireNonNull(position, "position"));
        return new Subscription(new Handle(Native.run(0, Native.OPEN_SUBSCRIPTION, input).getLong()));
    }

    /** The next transactions, at most {@code most}, as soon as there are any. Empty if none came within the wait. */
    public Batch nextBatch(int most, Duration wait) {
        OrdainException.within("most", most, 1, Integer.MAX_VALUE);
        long waitNs = TimeUnit.NANOSECONDS.convert(Objects.requireNonNull(wait, "wait"));
        OrdainException.within("wait in ns", waitNs, 0, Long.MAX_VALUE);
        long begun = System.nanoTime();
        while (true) {
            long left = Math.max(0, waitNs - (System.nanoTime() - begun));
            ByteBuffer input = ByteBuffer.allocate(12).putInt(most).putLong(Math.min(left, Handle.SLICE_NS));
            ByteBuffer reply = handle.run(Native.NEXT_BATCH, input);
            silenceNs = reply.getLong();
            Batch batch = Codec.batch(reply);
            if (!batch.transactions().isEmpty() || left <= Handle.SLICE_NS) {
                return batch;
            }
            if (Thread.currentThread().isInterrupted()) {
                throw OrdainException.interrupted(false);
            }
        }
    }

    /**
     * Like {@link #nextBatch}, on a thread of the subscription. The batch would be lost if this future were cancelled or
     * timed out, so limit the wait here instead.
     */
    public CompletableFuture<Batch> nextBatchAsync(int most, Duration wait) {
        return handle.async(() -> nextBatch(most, wait));
    }

    /** Tells the servers that a registered participant's transactions up to this position are durable. */
    public void ack(Position position) {
        handle.run(Native.ACK, Codec.put(ByteBuffer.allocate(16), Objects.requireNonNull(position, "position")));
    }

    /** How long no server had served it at the last batch. Seconds mean an outage, wrong addresses or a wrong key. */
    public Duration silence() {
        return Duration.ofNanos(silenceNs);
    }

    @Override
    public void close() {
        handle.close();
    }
}
