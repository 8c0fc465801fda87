package ordain;

import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;

/** An object of the native library. One thread at a time uses it, and none after it is freed. */
final class Handle {
    /** The longest that a native call waits, so that interrupts and {@link #close} are noticed. */
    static final long SLICE_NS = 50_000_000;

    private static final int QUEUED_MAX = 1024;
    private static final Cleaner CLEANER = Cleaner.create();

    /** Fair, so that a thread which calls again and again does not keep others out. */
    final ReentrantLock lock = new ReentrantLock(true);

    private final long address;
    private final Cleaner.Cleanable free;
    /** Its thread exists only while there is work. */
    private final ExecutorService worker = new ThreadPoolExecutor(
            0, 1, 10, TimeUnit.SECONDS, new LinkedBlockingQueue<>(QUEUED_MAX), Handle::daemon);

    private boolean isClosed;

    Handle(long address) {
        this.address = address;
        free = CLEANER.register(this, () -> Native.close(address));
    }

    static Thread daemon(Runnable work) {
        Thread thread = new Thread(work, "ordain");
        thread.setDaemon(true);
        return thread;
    }

    ByteBuffer run(int operation, ByteBuffer input) {
        lock.lock();
        try {
            if (isClosed) {
                throw OrdainException.closed(false);
            }
            return Native.run(address, operation, input);
        } finally {
            lock.unlock();
            Reference.reachabilityFence(this);
        }
    }

    /** Runs a blocking call on this object's own thread, after those given before. */
    <T> CompletableFuture<T> async(Supplier<T> call) {
        try {
            return CompletableFuture.supplyAsync(call, worker);
        } catch (RejectedExecutionException full) {
            String text = QUEUED_MAX + " calls wait already; try again when one has ended";
            return CompletableFuture.failedFuture(new OrdainException(ErrorCode.FULL, text, false, true));
        }
    }

    void close() {
        lock.lock();
        try {
            isClosed = true;
            free.clean();
        } finally {
            lock.unlock();
        }
    }
}
