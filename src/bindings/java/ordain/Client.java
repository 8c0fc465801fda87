package ordain;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;

/**
 * Has transactions ordered. It retries each for the timeout, at whichever server answers. Thread-safe: share one, and
 * close it.
 *
 * <p>Futures are completed by the client's thread, or by a thread that waits in one of its methods. So give slow work to
 * an executor, and never wait for another future of this client in a callback.
 */
public final class Client implements AutoCloseable {
    // A thread that has to wait anyway takes the turns of the native client itself. That saves two hand-overs between
    // threads, which would be a third of the latency.

    private static final byte[] NO_DATA = {};

    private final Handle handle;
    private final int waker;
    private final long timeoutNs;
    private final Semaphore room;
    private final Thread driver = Handle.daemon(this::drive);
    /** The requests of the turn that is running. Guarded by the handle's lock. */
    private ByteBuffer taken = newInput();

    /** Guards all fields below. */
    private final Object state = new Object();
    /** The futures in flight by slot, and the slots that are free. */
    private final List<Pending> futures = new ArrayList<>();
    private final int[] free;
    private int freeCount;
    private ByteBuffer queued = newInput();
    private boolean isWaiting;
    private boolean isClosed;

    private static final class Pending extends CompletableFuture<Place> {
        /** A turn has its result, and is about to complete it. Guarded by the state. */
        private boolean isCollected;
    }

    private Client(Config config, ByteBuffer opened) {
        waker = opened.getInt();
        handle = new Handle(opened.getLong());
        timeoutNs = config.timeout().toNanos();
        room = new Semaphore(config.inFlightMax());
        free = new int[config.inFlightMax()];
        while (freeCount < free.length) {
            free[freeCount] = freeCount++;
            futures.add(null);
        }
    }

    /** Makes a client, and waits until it has a session. */
    public static Client connect(Config config) {
        ByteBuffer input = Codec.config(Objects.requireNonNull(config, "config"));
        Client client = new Client(config, Native.run(0, Native.OPEN_CLIENT, input));
        client.driver.start();
        return client;
    }

    /** Orders a transaction with up to 1,024 bytes of data, and waits for its place. */
    public Place send(UUID tx, long[] participants, byte[] data) {
        return send(new Request(tx, participants, data));
    }

    /** Orders a transaction without data. Its place lists {@code history} predecessors for each participant. */
    public Place order(UUID tx, long[] participants, int history) {
        return send(new Request(tx, participants, NO_DATA, history, ""));
    }

    /** Orders a transaction, and waits for its place. */
    public Place send(Request request) {
        Pending future = enqueue(request, false);
        try {
            while (true) {
                if (Thread.currentThread().isInterrupted() && !future.isDone()) {
                    throw OrdainException.interrupted(true);
                }
                try {
                    boolean hasTurned = !future.isDone() && tryTurn(future);
                    if (!hasTurned) {
                        handOver();
                    }
                    if (!hasTurned || future.isDone()) {
                        return future.get(Handle.SLICE_NS, TimeUnit.NANOSECONDS);
                    }
                } catch (TimeoutException again) {
                    // The client's thread may be in a callback, so look whether to take a turn.
                    continue;
                }
            }
        } catch (InterruptedException interrupted) {
            throw OrdainException.interrupted(true);
        } catch (ExecutionException failed) {
            throw (OrdainException) failed.getCause().fillInStackTrace();
        } finally {
            handOver();
        }
    }

    /** Like {@link #sendAsync(Request)}. */
    public CompletableFuture<Place> sendAsync(UUID tx, long[] participants, byte[] data) {
        return sendAsync(new Request(tx, participants, data));
    }

    /**
     * Queues a transaction. Backpressure: while {@link Config#inFlightMax} are in flight it blocks, and after the timeout
     * it throws. A transaction whose future is cancelled may still be ordered.
     */
    public CompletableFuture<Place> sendAsync(Request request) {
        return enqueue(request, true);
    }

    /** Like {@link #sendAsync(Request)}, but never blocks: it throws {@link ErrorCode#FULL} instead. */
    public CompletableFuture<Place> trySend(Request request) {
        Objects.requireNonNull(request, "request");
        if (!room.tryAcquire()) {
            throw full();
        }
        return put(request, true);
    }

    /** A token for transactions that have not been attempted yet. It makes their retries safe, however late. */
    public String retryToken() {
        wake();
        return Codec.text(handle.run(Native.RETRY_TOKEN, ByteBuffer.allocate(0)));
    }

    /** Ends the client. Futures in flight fail with {@link ErrorCode#CLOSED}; their transactions may be ordered. */
    @Override
    public void close() {
        fail(ErrorCode.CLOSED, "this object is closed");
    }

    /** A turn's input begins with its longest wait. */
    private static ByteBuffer newInput() {
        return ByteBuffer.allocate(2 * Codec.REQUEST_MAX).putLong(0);
    }

    private OrdainException full() {
        String text = free.length + " requests are in flight; try again when one has ended";
        return new OrdainException(ErrorCode.FULL, text, false, true);
    }

    private Pending enqueue(Request request, boolean isAsync) {
        Objects.requireNonNull(request, "request");
        if (!room.tryAcquire()) {
            awaitRoom();
        }
        return put(request, isAsync);
    }

    private void awaitRoom() {
        long begun = System.nanoTime();
        try {
            while (!room.tryAcquire(tryTurn(null) ? 0 : Handle.SLICE_NS, TimeUnit.NANOSECONDS)) {
                if (System.nanoTime() - begun >= timeoutNs) {
                    throw full();
                }
            }
        } catch (InterruptedException interrupted) {
            throw OrdainException.interrupted(false);
        }
    }

    /** Queues a request that has got room. */
    private Pending put(Request request, boolean isAsync) {
        Pending future = new Pending();
        boolean isFirst;
        synchronized (state) {
            try {
                if (isClosed) {
                    throw OrdainException.closed(false);
                }
                if (queued.remaining() < Codec.REQUEST_MAX) {
                    queued = ByteBuffer.allocate(2 * queued.capacity()).put(queued.flip());
                }
                isFirst = queued.position() == Long.BYTES;
                Codec.put(queued, free[freeCount - 1], request);
            } catch (OrdainException refused) {
                room.release();
                throw refused;
            }
            futures.set(free[--freeCount], future);
            wake();
        }
        if (isAsync && isFirst) {
            LockSupport.unpark(driver);
        }
        return future;
    }

    /** Ends the wait of the turn that is running. */
    private void wake() {
        synchronized (state) {
            if (isWaiting) {
                isWaiting = false;
                Native.wake(waker);
            }
        }
    }

    private boolean hasWork() {
        synchronized (state) {
            return freeCount < free.length;
        }
    }

    /** Has the client's thread take the next turns. */
    private void handOver() {
        if (hasWork()) {
            LockSupport.unpark(driver);
        }
    }

    private void drive() {
        while (true) {
            if (hasWork()) {
                handle.lock.lock();
                turn(null);
                continue;
            }
            synchronized (state) {
                if (isClosed) {
                    return;
                }
            }
            // A callback may have set it, and parking would then spin.
            Thread.interrupted();
            LockSupport.park(this);
        }
    }

    private boolean tryTurn(Pending awaited) {
        return !handle.lock.hasQueuedThreads() && handle.lock.tryLock() && turn(awaited);
    }

    /** Takes one turn with the handle's lock, which it releases before it completes futures. False if needless. */
    private boolean turn(Pending awaited) {
        boolean isNeeded = take(awaited);
        List<Runnable> completions = new ArrayList<>();
        try {
            if (isNeeded) {
                ByteBuffer results = handle.run(Native.TURN, taken);
                synchronized (state) {
                    isWaiting = false;
                    while (results.hasRemaining() && !isClosed) {
                        completions.add(completion(results));
                    }
                }
            }
        } catch (OrdainException broken) {
            completions.add(() -> fail(broken.code(), broken.getMessage()));
        } finally {
            room.release(completions.size());
            handle.lock.unlock();
        }
        completions.forEach(Runnable::run);
        return isNeeded;
    }

    /** Takes the queued requests. Returns false if there is nothing to do. */
    private boolean take(Pending awaited) {
        synchronized (state) {
            if (freeCount == free.length || (awaited != null && awaited.isCollected)) {
                return false;
            }
            ByteBuffer empty = taken.position(Long.BYTES);
            taken = queued;
            queued = empty;
            taken.putLong(0, Handle.SLICE_NS);
            isWaiting = true;
            return true;
        }
    }

    private Runnable completion(ByteBuffer results) {
        int slot = results.getInt();
        Pending future = futures.set(slot, null);
        future.isCollected = true;
        free[freeCount++] = slot;
        try {
            Place place = Codec.place(results);
            return () -> future.complete(place);
        } catch (OrdainException error) {
            return () -> future.completeExceptionally(error);
        }
    }

    private void fail(ErrorCode code, String text) {
        List<Pending> inFlight;
        synchronized (state) {
            wake();
            isClosed = true;
            inFlight = futures.stream().filter(Objects::nonNull).toList();
            futures.replaceAll(future -> null);
            freeCount = free.length;
        }
        handle.close();
        room.release(inFlight.size());
        LockSupport.unpark(driver);
        inFlight.forEach(future -> future.completeExceptionally(new OrdainException(code, text, true, false)));
    }
}
