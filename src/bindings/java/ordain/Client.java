package ordain;

import java.nio.ByteBuffer;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import java.util.stream.Stream;
import ordain.internal.UnreadFailures;
import ordain.internal.WatchedFuture;

/**
 * Has transactions ordered. It retries each for the timeout, at whichever server answers. Thread-safe: share one, and
 * close it. docs/develop/languages.md is the guide to this package.
 *
 * <p>Futures are completed by the client's thread, or by a thread that waits in one of its methods. So give slow work
 * to an executor, and never wait for another future of this client in a callback. If a future fails and the program
 * never reads it, {@link #close()} throws.
 *
 * <p>An interrupt ends {@code send} with {@code INTERRUPTED}, and the thread's interrupt flag stays set. The
 * transaction may still be ordered. In a sender's order, a call that had to wait for room starts its timeout anew.
 */
public final class Client implements AutoCloseable {
    // A thread that has to wait anyway takes the turns of the native client itself. That saves two hand-overs between
    // threads, which would be a third of the latency.

    private static final byte[] NO_DATA = {};
    /** How long closing waits by default, and for a request whose caller is blocked and so learns of the failure. */
    private static final long CLOSE_WAIT_NS = TimeUnit.SECONDS.toNanos(5);
    private static final long CLOSE_WAIT_BLOCKED_NS = TimeUnit.SECONDS.toNanos(1);
    private static final int NAMED_MAX = 8;
    /** Added to the slot of the first request after {@link #resume}. */
    private static final int RESUMES = 1 << 31;
    private static final String UNDECIDED = "the transaction may still be ordered, so retry it with the same id";

    private final Handle handle;
    private final int waker;
    private final long timeoutNs;
    private final long instance;
    private final boolean isInOrder;
    private final Semaphore room;
    private final UnreadFailures unread = new UnreadFailures();
    /** Both are fair, so that a thread which calls again and again does not keep others out. */
    private final ReentrantLock turns = new ReentrantLock(true);
    private final ReentrantLock lineForRoom = new ReentrantLock(true);
    private final Thread exitHook = Handle.daemon(this::finish);
    private volatile boolean isClosing;
    private final Thread driver = Handle.daemon(this::drive);
    /** The requests of the turn that is running. Guarded by the lock of turns. */
    private ByteBuffer taken = newInput();

    /** Guards all fields below. */
    private final Object state = new Object();
    /** The futures in flight by slot, and the slots that are free. */
    private final List<Pending> futures = new ArrayList<>();
    private final int[] free;
    private int freeCount;
    private ByteBuffer queued = newInput();
    private boolean isWaiting;
    /** Whether a request has failed since the last {@link #resume}. */
    private boolean hasFailed;
    private boolean resumes;
    private boolean isClosed;

    /** What ends a request. Its flag is added to its slot. */
    private enum WaitFor {
        PLACE(0),
        RESULT(1 << 30),
        ALL_RESULTS(1 << 29);

        private final int flag;

        WaitFor(int flag) {
            this.flag = flag;
        }
    }

    private static final class Pending extends WatchedFuture<Place> {
        /** A turn has its result, and is about to complete it. Guarded by the state. */
        private boolean isCollected;
        private volatile boolean hasPlace;

        private final UUID tx;
        private final boolean isAsync;
        private final boolean isCall;
        /** A call's result, which is set before the future is completed. */
        private byte[] result;

        Pending(UUID tx, boolean isAsync, boolean isCall, UnreadFailures.Receipt receipt) {
            super(receipt);
            this.isCall = isCall;
            this.tx = tx;
            this.isAsync = isAsync;
        }
    }

    private Client(Config config, boolean isInOrder, ByteBuffer opened) {
        this.isInOrder = isInOrder;
        waker = opened.getInt();
        instance = opened.getLong();
        handle = new Handle(opened.getLong());
        timeoutNs = config.timeout().toNanos();
        room = new Semaphore(config.inFlightMax());
        free = new int[config.inFlightMax()];
        while (freeCount < free.length) {
            free[freeCount] = freeCount;
            freeCount++;
            futures.add(null);
        }
    }

    /** Makes a client, and waits until it has a session. */
    public static Client connect(Config config) {
        return connect(config, 0);
    }

    /**
     * The same, but fails with {@link ErrorCode#INSTANCE_CHANGED} if the cluster runs another instance of the order.
     */
    public static Client connect(Config config, long instance) {
        return open(Native.OPEN_CLIENT, config, instance);
    }

    /**
     * Makes a client whose transactions are ordered as they are sent. If one fails, so do all behind it, until
     * {@link #resume}.
     */
    public static Client connectInOrder(Config config) {
        return connectInOrder(config, 0);
    }

    /** The same for one instance of the order, like {@link #connect(Config, long)}. */
    public static Client connectInOrder(Config config, long instance) {
        return open(Native.OPEN_CLIENT_IN_ORDER, config, instance);
    }

    private static Client open(int operation, Config config, long instance) {
        boolean isInOrder = operation == Native.OPEN_CLIENT_IN_ORDER;
        Client client = new Client(config, isInOrder, Native.run(operation, Codec.config(config, instance, 0)));
        client.driver.start();
        unlessExiting(() -> Runtime.getRuntime().addShutdownHook(client.exitHook));
        return client;
    }

    /** The instance of the order that its places belong to. */
    public long instance() {
        return instance;
    }

    /** Orders a transaction with up to 64,000 bytes of data, and waits for its place. */
    public Place send(UUID tx, long[] participants, byte[] data) {
        return send(new Request(tx, participants, data));
    }

    /** The same with an id from {@link #newId}. */
    public Place send(String id, long[] participants, byte[] data) {
        return send(new Request(id, participants, data));
    }

    /** Orders a transaction without data. Its place lists {@code history} predecessors for each participant. */
    public Place order(UUID tx, long[] participants, int history) {
        return send(new Request(tx, participants, NO_DATA, history, ""));
    }

    /** The same with an id from {@link #newId}. */
    public Place order(String id, long[] participants, int history) {
        return send(new Request(Request.txOf(id), participants, NO_DATA, history, id.strip()));
    }

    /** Orders a transaction, and waits for its place. */
    public Place send(Request request) {
        long begun = System.nanoTime();
        return await(begun, enqueue(request, false, WaitFor.PLACE));
    }

    /** Like {@link #call(Request)}. */
    public byte[] call(UUID tx, long[] participants, byte[] data) {
        return call(new Request(tx, participants, data));
    }

    /** The same with an id from {@link #newId}. */
    public byte[] call(String id, long[] participants, byte[] data) {
        return call(new Request(id, participants, data));
    }

    /**
     * Orders a transaction, and waits for the result that its first participant gives, all within the timeout. A repeat
     * with the same id is not applied again, and returns the same result. It needs no retry token.
     */
    public byte[] call(Request request) {
        return awaitResult(request, WaitFor.RESULT);
    }

    /** Like {@link #callAll(Request)}. */
    public Map<Long, byte[]> callAll(UUID tx, long[] participants, byte[] data) {
        return callAll(new Request(tx, participants, data));
    }

    /** The same with an id from {@link #newId}. */
    public Map<Long, byte[]> callAll(String id, long[] participants, byte[] data) {
        return callAll(new Request(id, participants, data));
    }

    /** Like {@link #call(Request)}, but returns the result of each participant, by its id. */
    public Map<Long, byte[]> callAll(Request request) {
        return Codec.results(awaitResult(request, WaitFor.ALL_RESULTS));
    }

    private byte[] awaitResult(Request request, WaitFor waitFor) {
        long begun = System.nanoTime();
        Pending future = enqueue(request, false, waitFor);
        await(begun, future);
        return future.result;
    }

    /** Like {@link #callAsync(Request)}. */
    public CompletableFuture<byte[]> callAsync(UUID tx, long[] participants, byte[] data) {
        return callAsync(new Request(tx, participants, data));
    }

    /** The same with an id from {@link #newId}. */
    public CompletableFuture<byte[]> callAsync(String id, long[] participants, byte[] data) {
        return callAsync(new Request(id, participants, data));
    }

    /** Queues a call, with the backpressure of {@link #sendAsync(Request)}. */
    public CompletableFuture<byte[]> callAsync(Request request) {
        return resultOf(enqueue(request, true, WaitFor.RESULT), Function.identity());
    }

    /** Like {@link #callAsync(Request)}, with the results of {@link #callAll(Request)}. */
    public CompletableFuture<Map<Long, byte[]>> callAllAsync(Request request) {
        return resultOf(enqueue(request, true, WaitFor.ALL_RESULTS), Codec::results);
    }

    private static <T> CompletableFuture<T> resultOf(Pending future, Function<byte[], T> decode) {
        return future.converted(place -> decode.apply(future.result));
    }

    /** Like {@link #waitApplied(long, Connection, Duration)} with the client's timeout. */
    public void waitApplied(long participant, Connection db) throws SQLException {
        waitApplied(participant, db, Duration.ofNanos(timeoutNs));
    }

    /**
     * Waits until a replica's database has all calls that were answered before now. It orders no transaction.
     * {@code db} is your own connection to that database; read through it afterwards. It must have autocommit on, or
     * the isolation level READ COMMITTED. The key must be allowed to read the participant.
     */
    public void waitApplied(long participant, Connection db, Duration timeout) throws SQLException {
        Objects.requireNonNull(db, "db");
        Service.FreshRead.await(handle, participant, db, Codec.nanos("timeout", timeout));
    }

    private Place await(long begun, Pending future) {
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
                }
                // The native timeout, whose error is more precise, does not count the wait for room. But it alone ends
                // the requests behind this one.
                if (!isInOrder && System.nanoTime() - begun > timeoutNs + 2 * Handle.SLICE_NS && !future.isDone()) {
                    throw new OrdainException(ErrorCode.TIMEOUT, "no answer in time: " + UNDECIDED, true, true);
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

    /** The same with an id from {@link #newId}. */
    public CompletableFuture<Place> sendAsync(String id, long[] participants, byte[] data) {
        return sendAsync(new Request(id, participants, data));
    }

    /**
     * Queues a transaction. Backpressure: while {@link Config#inFlightMax} are in flight it blocks, and after the
     * timeout it throws. A transaction whose future is cancelled may still be ordered.
     */
    public CompletableFuture<Place> sendAsync(Request request) {
        return enqueue(request, true, WaitFor.PLACE);
    }

    /** Like {@link #sendAsync(Request)}, but never blocks: it throws {@link ErrorCode#FULL} instead. */
    public CompletableFuture<Place> trySend(Request request) {
        Objects.requireNonNull(request, "request");
        if (!tryRoom()) {
            throw full();
        }
        return put(request, true, WaitFor.PLACE);
    }

    /** Lets a client that keeps its order go on after a failure. Wait for all earlier futures first. */
    public void resume() {
        synchronized (state) {
            // Otherwise this would excuse a failure that is yet to come.
            resumes |= hasFailed;
            hasFailed = false;
        }
    }

    /**
     * The id for a new transaction, as text of at most 127 characters. Store it with the transaction, and use it for
     * every attempt. That makes a retry safe however late it comes, also through another client.
     */
    public String newId() {
        return token(true);
    }

    /** A token for UUIDs that you derive yourself, and have not attempted yet. It makes their retries as safe. */
    public String retryToken() {
        return token(false);
    }

    private String token(boolean withId) {
        long begun = System.nanoTime();
        String token = "";
        while (token.isEmpty()) {
            requireOpen();
            wake();
            turns.lock();
            try {
                long waitNs = Math.max(0, Math.min(Handle.SLICE_NS, timeoutNs - (System.nanoTime() - begun)));
                ByteBuffer input = ByteBuffer.allocate(12).putLong(waitNs).putInt(withId ? 1 : 0);
                token = Codec.text(handle.run(Native.RETRY_TOKEN, input));
            } finally {
                turns.unlock();
            }
        }
        return token;
    }

    /**
     * Like {@link #close(Duration)} with the client's timeout, but at most 5 s.
     *
     * @throws OrdainException if a future has failed, and the program has neither read it nor given it a stage that
     *     handles failures. The first such failure is the cause.
     */
    @Override
    public void close() {
        List<UUID> failed = end(Math.min(timeoutNs, CLOSE_WAIT_NS));
        Map<UUID, OrdainException> unreadFailures = unread.take();
        warn("the client was closed", failed, unreadFailures);
        if (unreadFailures.isEmpty()) {
            return;
        }
        OrdainException first = unreadFailures.values().iterator().next();
        String text = "the program has not read that " + describe(List.copyOf(unreadFailures.keySet()))
                + ". The first error was: " + first.getMessage();
        boolean mayHavePlace = unreadFailures.values().stream().anyMatch(OrdainException::mayHavePlace);
        var error = new OrdainException(first.code(), text, mayHavePlace, first.retry());
        error.initCause(first);
        throw error;
    }

    /**
     * Refuses new requests, and waits at most {@code wait} for those in flight; for a blocked {@code send}, at most 1
     * s. The rest fail with {@link ErrorCode#CLOSED}, and may still be ordered.
     *
     * @return the transactions that were given up or failed meanwhile, and those whose earlier failure the program has
     *     not read. A warning in the log counts them too.
     */
    public List<UUID> close(Duration wait) {
        List<UUID> failed = end(Codec.nanos("wait", wait));
        return warn("the client was closed", failed, unread.take());
    }

    /** Closes the client, and returns the transactions in flight that have got no place. */
    private List<UUID> end(long waitNs) {
        isClosing = true;
        List<Pending> inFlight = drain(waitNs);
        fail(ErrorCode.CLOSED, givenUp().getMessage());
        Handle.join(driver);
        return failed(inFlight);
    }

    /** At the JVM's exit. It does not close, since other hooks may use the client. */
    private void finish() {
        List<UUID> failed = failed(drain(Math.min(timeoutNs, CLOSE_WAIT_NS)));
        warn("the JVM exits", failed, unread.take());
    }

    /** Logs the transactions of both collections, if there are any, and returns them. */
    private static List<UUID> warn(String occasion, List<UUID> failed, Map<UUID, OrdainException> unreadFailures) {
        List<UUID> all = Stream.concat(unreadFailures.keySet().stream(), failed.stream()).distinct().toList();
        if (!all.isEmpty()) {
            Native.warn(occasion + ", and " + describe(all));
        }
        return all;
    }

    private static void unlessExiting(Runnable changeHooks) {
        try {
            changeHooks.run();
        } catch (IllegalStateException exiting) {
            // The hooks are running, and cannot be changed any more.
        }
    }

    private static OrdainException givenUp() {
        return new OrdainException(
                ErrorCode.CLOSED, "the client was closed before the answer: " + UNDECIDED, true, false);
    }

    private static List<UUID> failed(List<Pending> requests) {
        return requests.stream().filter(future -> !future.hasPlace).map(future -> future.tx).toList();
    }

    private static String describe(List<UUID> failed) {
        return failed.size() + " transactions were abandoned or had failed, among them "
                + failed.subList(0, Math.min(NAMED_MAX, failed.size())) + "; retry them with the same ids";
    }

    private List<Pending> inFlight() {
        synchronized (state) {
            return futures.stream().filter(Objects::nonNull).toList();
        }
    }

    /** Waits for the requests that are in flight now, and returns them. An interrupt does not shorten that. */
    private List<Pending> drain(long waitNs) {
        long begun = System.nanoTime();
        List<Pending> all = inFlight();
        List<Pending> left = new ArrayList<>(all);
        for (long waited = 0; waited < waitNs; waited = System.nanoTime() - begun) {
            if (waited >= CLOSE_WAIT_BLOCKED_NS && isClosing) {
                left.stream()
                        .filter(future -> !future.isAsync)
                        .forEach(future -> future.completeExceptionally(givenUp()));
            }
            synchronized (state) {
                left.removeIf(future -> isClosed || future.isCollected || (!future.isAsync && future.isDone()));
            }
            if (left.isEmpty()) {
                break;
            }
            // The client's thread may be in a callback, or be this one.
            turns.lock();
            turn(null);
        }
        return all;
    }

    private void requireOpen() {
        if (isClosing) {
            throw OrdainException.closed(false);
        }
    }

    private boolean tryRoom() {
        requireOpen();
        return !lineForRoom.isLocked() && !lineForRoom.hasQueuedThreads() && room.tryAcquire();
    }

    /** A turn's input begins with its longest wait. */
    private static ByteBuffer newInput() {
        return ByteBuffer.allocate(2 * Codec.REQUEST_MAX).putLong(0);
    }

    private OrdainException full() {
        String text = free.length + " requests are in flight; try again when one has finished";
        return new OrdainException(ErrorCode.FULL, text, false, true);
    }

    private Pending enqueue(Request request, boolean isAsync, WaitFor waitFor) {
        Objects.requireNonNull(request, "request");
        if (!tryRoom()) {
            awaitRoom();
        }
        return put(request, isAsync, waitFor);
    }

    private void awaitRoom() {
        long begun = System.nanoTime();
        try {
            if (!lineForRoom.tryLock(timeoutNs, TimeUnit.NANOSECONDS)) {
                throw full();
            }
            try {
                while (!room.tryAcquire()) {
                    // A turn has done the waiting already.
                    boolean hasTurned = tryTurn(null);
                    if (room.tryAcquire(hasTurned ? 0 : Handle.SLICE_NS, TimeUnit.NANOSECONDS)) {
                        return;
                    }
                    requireOpen();
                    if (System.nanoTime() - begun >= timeoutNs) {
                        throw full();
                    }
                }
            } finally {
                lineForRoom.unlock();
            }
        } catch (InterruptedException interrupted) {
            throw OrdainException.interrupted(false);
        }
    }

    /** Queues a request that has got room. */
    private Pending put(Request request, boolean isAsync, WaitFor waitFor) {
        Pending future = new Pending(request.tx(), isAsync, waitFor != WaitFor.PLACE, unread.receiptFor(request.tx()));
        if (!isAsync) {
            // The caller is blocked, and gets any failure as an exception.
            future.receipt.markRead();
        }
        boolean isFirst;
        synchronized (state) {
            try {
                requireOpen();
                int needed = Codec.REQUEST_MAX + request.data().length;
                if (queued.remaining() < needed) {
                    queued = ByteBuffer.allocate(2 * queued.capacity() + needed).put(queued.flip());
                }
                isFirst = queued.position() == Long.BYTES;
                int flags = (resumes ? RESUMES : 0) | waitFor.flag;
                Codec.put(queued, free[freeCount - 1] | flags, request);
                resumes = false;
            } catch (OrdainException refused) {
                room.release();
                throw refused;
            }
            freeCount--;
            futures.set(free[freeCount], future);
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
                turns.lock();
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
        if (turns.hasQueuedThreads() || !turns.tryLock()) {
            return false;
        }
        return turn(awaited);
    }

    /** Takes one turn with the lock of turns, which it releases before it completes futures. False if needless. */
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
            turns.unlock();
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
        free[freeCount] = slot;
        freeCount++;
        try {
            Place place = Codec.place(results);
            future.hasPlace = true;
            future.result = future.isCall ? Codec.bytes(Codec.result(results)) : null;
            unread.markSucceeded(future.tx);
            return () -> future.complete(place);
        } catch (OrdainException error) {
            hasFailed |= !future.hasPlace;
            future.receipt.markFailed(error);
            return () -> future.fail(error);
        }
    }

    private void fail(ErrorCode code, String text) {
        List<Pending> inFlight;
        synchronized (state) {
            wake();
            isClosing = true;
            isClosed = true;
            inFlight = inFlight();
            futures.replaceAll(future -> null);
            freeCount = free.length;
        }
        handle.close(0);
        unlessExiting(() -> Runtime.getRuntime().removeShutdownHook(exitHook));
        room.release(inFlight.size());
        LockSupport.unpark(driver);
        for (Pending future : inFlight) {
            OrdainException error = new OrdainException(code, text, true, false);
            future.receipt.markFailed(error);
            future.fail(error);
        }
    }
}
