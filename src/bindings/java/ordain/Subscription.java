package ordain;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import ordain.Codec.Bookmarked;

/** A participant's transactions after a position, without gaps. It outlasts failures of servers. Thread-safe. */
public final class Subscription implements AutoCloseable {
    private static final long LONG_WAIT_NS = TimeUnit.MINUTES.toNanos(1);
    private static final Duration CLOSE_WAIT = Duration.ofSeconds(2);

    private final Handle handle;
    /** An empty batch at the position after all that was returned. */
    private volatile Batch empty;
    /** Held from taking a batch until it has an owner or is put back, so that no later batch overtakes it. */
    private final ReentrantLock taking = new ReentrantLock(true);
    /** What was taken for a future that had been cancelled, and its instance. At most one batch. */
    private final List<Transaction> unclaimed = new ArrayList<>();
    private long instance;
    private boolean isAckDue;
    private boolean hasOfferedAck;

    private Subscription(Config config, long participant, ByteBuffer from) {
        this(config, Codec.cursor(participant, ""), from, null);
    }

    /** A null position stands for the cursor's. */
    private Subscription(Config config, ByteBuffer cursor, ByteBuffer position, String behind) {
        ByteBuffer from = position == null ? Codec.bookmark("") : position;
        ByteBuffer standby = Codec.optionalText(behind);
        ByteBuffer input = Codec.config(config, 0, cursor.position() + 4 + from.position() + standby.position());
        input.put(cursor.flip()).putInt(position == null ? 0 : 1).put(from.flip()).put(standby.flip());
        ByteBuffer opened = Native.run(Native.OPEN_SUBSCRIPTION, input);
        empty = Codec.batch(opened);
        handle = new Handle(opened.getLong());
    }

    /**
     * Subscribes after what was last acknowledged, or from the start if the participant has no cursor. After a crash,
     * it returns again what was applied but not yet acknowledged. It does not wait for a server.
     */
    public static Subscription open(Config config, long participant) {
        return new Subscription(config, Integer.toUnsignedLong(Codec.participant(participant)), null);
    }

    /** The same for the cursor with this name, also of {@link Registry#WHOLE_ORDER}. */
    public static Subscription ofCursor(Config config, long participant, String name) {
        return new Subscription(config, Codec.cursor(participant, name), null, null);
    }

    /** Subscribes after a position. It does not wait for a server. */
    public static Subscription open(Config config, long participant, Position position) {
        return new Subscription(
                config, Integer.toUnsignedLong(Codec.participant(participant)), Codec.bookmark(position));
    }

    /** Subscribes after a bookmark. The empty text stands for the start. */
    public static Subscription openAt(Config config, long participant, String bookmark) {
        return new Subscription(
                config, Integer.toUnsignedLong(Codec.participant(participant)), Codec.bookmark(bookmark));
    }

    /**
     * Like {@link #openAt}, also for {@link Registry#WHOLE_ORDER}. Acknowledgements move the cursor with this name. If
     * there is none, a later call fails with {@link ErrorCode#GONE}.
     */
    public static Subscription ofCursor(Config config, long participant, String name, String bookmark) {
        return ofCursor(config, participant, name, bookmark, null);
    }

    /**
     * The same, but it returns only what the standby with the name {@code behind} has stored, unless that is null. The
     * cursor's name may be empty.
     */
    public static Subscription ofCursor(Config config, long participant, String name, String bookmark, String behind) {
        return new Subscription(config, Codec.cursor(participant, name), Codec.bookmark(bookmark), behind);
    }

    /** Subscribes to all transactions. Sequence numbers are then order numbers. */
    public static Subscription ofOrder(Config config, Position position) {
        return new Subscription(config, Registry.WHOLE_ORDER, Codec.bookmark(position));
    }

    /** Subscribes to all transactions after a bookmark. */
    public static Subscription ofOrder(Config config, String bookmark) {
        return new Subscription(config, Registry.WHOLE_ORDER, Codec.bookmark(bookmark));
    }

    /**
     * The next transactions, at most {@code most}, as soon as there are any. Empty if none came within the wait.
     *
     * <p>Acknowledge empty batches too. If the servers lack the acknowledgement of the opening position, one wait of
     * over a minute ends early for that purpose. An interrupt ends the wait with {@code INTERRUPTED}.
     */
    public Batch nextBatch(int most, Duration wait) {
        CompletableFuture<Batch> result = new CompletableFuture<>();
        deliver(most, System.nanoTime(), wait, result);
        return result.join();
    }

    /**
     * Like {@link #nextBatch}, on a thread of the subscription. If this future is cancelled or timed out, the next call
     * gets its transactions. That does not hold for a stage that depends on it: a stage does not cancel its source.
     */
    public CompletableFuture<Batch> nextBatchAsync(int most, Duration wait) {
        CompletableFuture<Batch> result = new CompletableFuture<>();
        long begun = System.nanoTime();
        try {
            OrdainException.within("most", most, 1, Integer.MAX_VALUE);
            long waitNs = Codec.nanos("wait", wait);
            handle.async(result, () -> deliver(most, begun, wait, result), waitNs, () -> result.complete(empty));
        } catch (OrdainException | NullPointerException invalid) {
            result.completeExceptionally(new CompletionException(invalid));
        }
        return result;
    }

    /** Completes {@code result} with the next batch. Returns false if somebody else has completed it. */
    private boolean deliver(int most, long begun, Duration wait, CompletableFuture<Batch> result) {
        OrdainException.within("most", most, 1, Integer.MAX_VALUE);
        long waitNs = Codec.nanos("wait", wait);
        while (!result.isDone()) {
            if (!takeTurn(waitNs - (System.nanoTime() - begun))) {
                return result.complete(empty);
            }
            try {
                long left = Math.max(0, waitNs - (System.nanoTime() - begun));
                Batch batch = take(most, Math.min(left, Handle.SLICE_NS));
                boolean offersAck = isAckDue && !hasOfferedAck && waitNs > LONG_WAIT_NS;
                if (!batch.transactions().isEmpty() || left <= Handle.SLICE_NS || offersAck) {
                    Batch before = empty;
                    if (result.complete(batch)) {
                        hasOfferedAck |= offersAck;
                        // A callback may have taken a later batch.
                        if (empty == before) {
                            empty = new Batch(batch.position(), new Bookmarked<>(new Transaction[0], batch.bookmark()));
                        }
                        return true;
                    }
                    putBack(batch);
                }
            } finally {
                taking.unlock();
            }
            if (Thread.currentThread().isInterrupted()) {
                throw OrdainException.interrupted(false);
            }
        }
        return false;
    }

    private boolean takeTurn(long waitNs) {
        try {
            return (!taking.hasQueuedThreads() && taking.tryLock()) || taking.tryLock(waitNs, TimeUnit.NANOSECONDS);
        } catch (InterruptedException interrupted) {
            throw OrdainException.interrupted(false);
        }
    }

    private Batch take(int most, long waitNs) {
        if (unclaimed.isEmpty()) {
            ByteBuffer reply = handle.run(Native.NEXT_BATCH, ByteBuffer.allocate(12).putInt(most).putLong(waitNs));
            isAckDue = reply.getInt() != 0;
            return Codec.batch(reply);
        }
        List<Transaction> first = unclaimed.subList(0, Math.min(most, unclaimed.size()));
        Transaction last = first.get(first.size() - 1);
        List<Transaction> taken = new Bookmarked<>(first.toArray(Transaction[] ::new), last.bookmark());
        first.clear();
        return new Batch(new Position(instance, last.seq()), taken);
    }

    private void putBack(Batch batch) {
        instance = batch.position().instance();
        unclaimed.addAll(0, batch.transactions());
    }

    /**
     * Tells the servers that a registered participant's transactions up to this position are durable. It does not wait,
     * and is repeated until they confirm it. It throws if the position was not delivered, or is of another instance.
     * If the cursor does not exist, a later call or {@link #close} fails with {@link ErrorCode#GONE}.
     */
    public void ack(Position position) {
        handle.run(Native.ACK, Codec.bookmark(position));
    }

    /** The same for a bookmark. */
    public void ack(String bookmark) {
        handle.run(Native.ACK, Codec.bookmark(bookmark));
    }

    /** Whether the servers have confirmed the last acknowledgement. It throws if they have refused it. */
    public boolean isAcked() {
        return handle.run(Native.STATE, ByteBuffer.allocate(4).putInt(1)).slice().getInt(Long.BYTES) != 0;
    }

    /** How long no server has served it; zero once closed. Seconds mean an outage, wrong addresses or a wrong key. */
    public Duration silence() {
        try {
            return Duration.ofNanos(handle.run(Native.STATE, ByteBuffer.allocate(4).putInt(0)).getLong());
        } catch (OrdainException closed) {
            return Duration.ZERO;
        }
    }

    /** Makes waits fail with {@link ErrorCode#UNREACHABLE} after this much silence. By default it is only logged. */
    public void setSilenceLimit(Duration limit) {
        handle.run(Native.SILENCE_LIMIT, ByteBuffer.allocate(8).putLong(Codec.nanos("limit", limit)));
    }

    /** Like {@link #close(Duration)} with 2 s. */
    @Override
    public void close() {
        close(CLOSE_WAIT);
    }

    /**
     * Ends the calls that wait. Logs a warning unless the last acknowledgement is confirmed within {@code wait}, and
     * throws if the servers have refused it and no call has said so.
     */
    public void close(Duration wait) {
        handle.close(Codec.nanos("wait", wait));
    }
}
