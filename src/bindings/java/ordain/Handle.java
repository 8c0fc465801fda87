package ordain;

import java.lang.ref.PhantomReference;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;

/** An object of the native library. It is freed when it is closed and its last call has returned. */
final class Handle {
    /** The longest that a native call waits, so that interrupts are noticed. */
    static final long SLICE_NS = 50_000_000;

    private static final int QUEUED_MAX = 1024;
    /** How long closing waits for a thread that is in a callback. */
    private static final long JOIN_MS = 1000;
    /** The next open frees objects that nobody has closed. A Cleaner would leave its thread behind. */
    private static final ReferenceQueue<Handle> UNREACHABLE = new ReferenceQueue<>();
    private static final Map<Reference<?>, Long> ADDRESSES = new ConcurrentHashMap<>();

    private final long address;
    private final Reference<Handle> reference = new PhantomReference<>(this, UNREACHABLE);
    /** The calls that are running, plus one until it is closed. */
    private final AtomicInteger users = new AtomicInteger(1);
    private volatile Thread workerThread;
    /** Its thread exists only while there is work. */
    private final ExecutorService worker = new ThreadPoolExecutor(
            0, 1, 10, TimeUnit.SECONDS, new LinkedBlockingQueue<>(QUEUED_MAX), work -> workerThread = daemon(work));

    Handle(long address) {
        this.address = address;
        ADDRESSES.put(reference, address);
        for (Reference<?> forgotten = UNREACHABLE.poll(); forgotten != null; forgotten = UNREACHABLE.poll()) {
            free(forgotten);
        }
    }

    private static void free(Reference<?> reference) {
        Long address = ADDRESSES.remove(reference);
        if (address != null) {
            Native.free(address);
        }
    }

    static Thread daemon(Runnable work) {
        Thread thread = new Thread(work, "ordain");
        thread.setDaemon(true);
        return thread;
    }

    static void join(Thread thread) {
        try {
            if (thread != null && thread != Thread.currentThread()) {
                thread.join(JOIN_MS);
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    ByteBuffer run(int operation, ByteBuffer input) {
        if (users.getAndUpdate(count -> count == 0 ? 0 : count + 1) == 0) {
            throw OrdainException.closed(false);
        }
        try {
            return Native.run(address, operation, input);
        } finally {
            release();
            Reference.reachabilityFence(this);
        }
    }

    private void release() {
        if (users.decrementAndGet() == 0) {
            free(reference);
        }
    }

    /** Runs a blocking call on this object's own thread, after those given before. */
    <T> CompletableFuture<T> async(Supplier<T> call) {
        try {
            return CompletableFuture.supplyAsync(call, worker);
        } catch (RejectedExecutionException rejected) {
            if (worker.isShutdown()) {
                return CompletableFuture.failedFuture(OrdainException.closed(false));
            }
            String text = QUEUED_MAX + " calls wait already; try again when one has ended";
            return CompletableFuture.failedFuture(new OrdainException(ErrorCode.FULL, text, false, true));
        }
    }

    /** Ends the calls that wait, and gives the object {@code waitNs} to finish its work. */
    void close(long waitNs) {
        synchronized (this) {
            if (worker.isShutdown()) {
                return;
            }
            worker.shutdown();
            run(Native.CLOSE, ByteBuffer.allocate(8).putLong(waitNs));
            release();
        }
        join(workerThread);
    }
}
