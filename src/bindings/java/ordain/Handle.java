package ordain;

import java.lang.ref.PhantomReference;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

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
    private final ThreadPoolExecutor worker = new ThreadPoolExecutor(
            0, 1, 10, TimeUnit.SECONDS, new LinkedBlockingQueue<>(QUEUED_MAX), work -> workerThread = daemon(work));
    /** The calls that the worker runs or has queued. */
    private final AtomicInteger unfinished = new AtomicInteger();
    /** Completing it ends the time limit of the worker's call. Only the worker uses it. */
    private CompletableFuture<Void> running;
    private volatile Thread timerThread;
    /** The JDK's shared timer would leave its thread behind. */
    private final ScheduledThreadPoolExecutor timer =
            new ScheduledThreadPoolExecutor(1, work -> timerThread = daemon(work));

    Handle(long address) {
        timer.setKeepAliveTime(10, TimeUnit.SECONDS);
        timer.allowCoreThreadTimeOut(true);
        timer.setRemoveOnCancelPolicy(true);
        timer.setExecuteExistingDelayedTasksAfterShutdownPolicy(false);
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
        // Once the count has reached 0, the object is freed, so it must not rise again.
        int usersBefore = users.getAndUpdate(count -> count == 0 ? 0 : count + 1);
        if (usersBefore == 0) {
            throw OrdainException.closed(false);
        }
        try {
            return Native.run(address, operation, input);
        } finally {
            release();
            if (Thread.currentThread() == workerThread) {
                running.complete(null);
            }
            Reference.reachabilityFence(this);
        }
    }

    private void release() {
        if (users.decrementAndGet() == 0) {
            free(reference);
        }
    }

    /**
     * Has {@code call} complete {@code result} on this object's own thread, after the calls given before. If it is
     * behind others, and its first native call has not returned within {@code waitNs}, {@code expire} runs.
     */
    void async(CompletableFuture<?> result, Runnable call, long waitNs, Runnable expire) {
        CompletableFuture<Void> served = new CompletableFuture<>();
        Runnable work = () -> {
            running = served;
            try {
                if (!result.isDone()) {
                    call.run();
                }
            } catch (Throwable thrown) {
                result.completeExceptionally(
                        thrown instanceof CompletionException ? thrown : new CompletionException(thrown));
            } finally {
                served.complete(null);
                unfinished.decrementAndGet();
            }
        };
        try {
            int callsAhead = unfinished.getAndIncrement();
            if (callsAhead > 0) {
                // Even a call that does not wait needs time to reach the thread.
                Future<?> expiry = timer.schedule(expire, Math.max(waitNs, SLICE_NS), TimeUnit.NANOSECONDS);
                served.thenRun(() -> expiry.cancel(false));
            }
            worker.execute(work);
        } catch (RejectedExecutionException rejected) {
            unfinished.decrementAndGet();
            String text = QUEUED_MAX + " calls are already waiting; try again when one has finished";
            result.completeExceptionally(worker.isShutdown() ? OrdainException.closed(false)
                                                             : new OrdainException(ErrorCode.FULL, text, false, true));
        }
        result.whenComplete((value, error) -> {
            if (served.complete(null) && worker.remove(work)) {
                unfinished.decrementAndGet();
            }
        });
    }

    /** Ends the calls that wait, and gives the object {@code waitNs} to finish its work. */
    void close(long waitNs) {
        synchronized (this) {
            if (worker.isShutdown()) {
                return;
            }
            worker.shutdown();
            timer.shutdown();
            try {
                run(Native.CLOSE, ByteBuffer.allocate(8).putLong(waitNs));
            } finally {
                release();
            }
        }
        join(workerThread);
        join(timerThread);
    }
}
