package ordain;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;

/** A participant's transactions after a position, without gaps. It outlasts failures of servers. Thread-safe. */
public final class Subscription implements AutoCloseable {
    private final Handle handle;
    private volatile long silenceNs;
    /** Held from taking a batch until it has an owner or is put back, so that no later batch overtakes it. */
    private final ReentrantLock taking = new ReentrantLock(true);
    /** What was taken for a future that had been cancelled, and its instance. At most one batch. */
    private final List<Transaction> unclaimed = new ArrayList<>();
    private long instance;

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
        CompletableFuture<Batch> result = new CompletableFuture<>();
        deliver(most, wait, result);
        return result.join();
    }

    /**
     * Like {@link #nextBatch}, on a thread of the subscription. If this future is cancelled or timed out, the next call
     * gets its transactions. That does not hold for a stage that depends on it: a stage does not cancel its source.
     */
    public CompletableFuture<Batch> nextBatchAsync(int most, Duration wait) {
        CompletableFuture<Batch> result = new CompletableFuture<>();
        handle.async(() -> deliver(most, wait, result)).exceptionally(result::completeExceptionally);
        return result;
    }

    /** Completes {@code result} with the next batch. Returns false if somebody else has completed it. */
    private boolean deliver(int most, Duration wait, CompletableFuture<Batch> result) {
        OrdainException.within("most", most, 1, Integer.MAX_VALUE);
        long waitNs = TimeUnit.NANOSECONDS.convert(Objects.requireNonNull(wait, "wait"));
        OrdainException.within("wait in ns", waitNs, 0, Long.MAX_VALUE);
        long begun = System.nanoTime();
        while (!result.isDone()) {
            long left = Math.max(0, waitNs - (System.nanoTime() - begun));
            taking.lock();
            try {
                Batch batch = take(most, Math.min(left, Handle.SLICE_NS));
                if (!batch.transactions().isEmpty() || left <= Handle.SLICE_NS) {
                    if (result.complete(batch)) {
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

    private Batch take(int most, long waitNs) {
        if (unclaimed.isEmpty()) {
            ByteBuffer reply = handle.run(Native.NEXT_BATCH, ByteBuffer.allocate(12).putInt(most).putLong(waitNs));
            silenceNs = reply.getLong();
            return Codec.batch(reply);
        }
        List<Transaction> first = unclaimed.subList(0, Math.min(most, unclaimed.size()));
        Batch batch = new Batch(new Position(instance, first.get(first.size() - 1).seq()), List.copyOf(first));
        first.clear();
        return batch;
    }

    private void putBack(Batch batch) {
        instance = batch.position().instance();
        unclaimed.addAll(0, batch.transactions());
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
