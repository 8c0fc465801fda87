import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.lang.reflect.Field;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.Lock;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import ordain.*;

/** Tests the jar against the cluster of `ordain dev` that the environment names. It kills the servers. */
public final class ClientTest {
    private static final Duration LONG = Duration.ofSeconds(60);
    private static final byte[] NONE = {};
    private static final Config CONFIG =
            new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")), LONG, 256);

    private ClientTest() {}

    public static void main(String[] args) throws Exception {
        CompletableFuture.delayedExecutor(240, TimeUnit.SECONDS).execute(() -> Runtime.getRuntime().halt(3));
        try (Client client = Client.connect(CONFIG)) {
            badArguments(client);
            placesRetriesAndQueries(client);
            threadsAndCallbacksShareAClient(client);
            nothingIsLostWhenAServerIsKilled(client);
            aCancelledBatchIsNotLost(client);
            cursors(client);
            registryBookmarksAndValues(client);
            callsInLineKeepTheirDeadlines(client);
            outcomesAreGivenAndAwaited(client);
        }
        closeThrowsOnlyTheFailuresThatWereNotRead();
        waitingForARefusedAcknowledgementThrows();
        threadsTakeTurnsAtScarceRoom();
        onlyTheNativeClientTimesOutASendInOrder();
        aCallbackClosesItsClient();
        interruptTimeoutAndClose();
        check(Thread.getAllStackTraces().keySet().stream().noneMatch(
                thread -> thread.getName().matches("ordain|Cleaner-.*")));
        System.out.println("Java tests passed");
    }

    private static void check(boolean holds) {
        if (!holds) {
            throw new AssertionError();
        }
    }

    private static OrdainException fails(ErrorCode code, String words, Runnable call) {
        try {
            call.run();
        } catch (OrdainException | CompletionException thrown) {
            var error = (OrdainException) (thrown instanceof CompletionException ? thrown.getCause() : thrown);
            if (error.code() == code && error.getMessage().contains(words)) {
                return error;
            }
            throw thrown;
        }
        throw new AssertionError("no " + code);
    }

    private static void invalid(String words, Runnable call) {
        fails(ErrorCode.INVALID_ARGUMENT, words, call);
    }

    private static void isNull(String name, Runnable call) {
        try {
            call.run();
            check(false);
        } catch (NullPointerException error) {
            check(error.getMessage().equals(name));
        }
    }

    private static long[] ids(long... ids) {
        return ids;
    }

    private static void kill(int server) {
        long pid = Long.parseLong(System.getenv("ORDAIN_PIDS").split(",")[server - 1]);
        check(ProcessHandle.of(pid).orElseThrow().destroyForcibly());
    }

    private static void badArguments(Client client) {
        UUID tx = UUID.randomUUID();
        isNull("config", () -> Client.connect(null));
        isNull("servers", () -> new Config(null, CONFIG.keyFile()));
        isNull("tx", () -> client.send((UUID) null, ids(1), NONE));
        isNull("id", () -> client.send((String) null, ids(1), NONE));
        invalid("not an id from newId", () -> client.send(tx.toString(), ids(1), NONE));
        String id = client.newId();
        invalid("truncated", () -> client.send(id.substring(0, id.length() - 1), ids(1), NONE));
        isNull("participants", () -> client.send(tx, null, NONE));
        isNull("data", () -> client.sendAsync(tx, ids(1), null));
        isNull("position", () -> Subscription.open(CONFIG, 1, null));
        invalid("0 servers", () -> Client.connect(new Config("", CONFIG.keyFile())));
        invalid("HOST:PORT", () -> Reader.open(new Config("127.0.0.1:", CONFIG.keyFile())));
        fails(ErrorCode.KEY, "such.key", () -> Client.connect(new Config(CONFIG.servers(), Path.of("no/such.key"))));
        invalid("timeout", () -> CONFIG.withTimeout(Duration.ZERO));
        invalid("inFlightMax", () -> CONFIG.withInFlightMax(0));
        invalid("participants is 0", () -> client.send(tx, ids(), NONE));
        invalid("participants is 65", () -> client.send(tx, LongStream.range(0, 65).toArray(), NONE));
        for (int more = 0; more <= CONFIG.inFlightMax(); more++) {
            invalid("participant is -1", () -> client.sendAsync(tx, ids(1, -1), NONE));
        }
        invalid("participant is 4294967296", () -> Subscription.open(CONFIG, 1L << 32, Position.START));
        invalid("twice", () -> client.send(tx, ids(1, 1), NONE));
        fails(ErrorCode.DATA_TOO_LONG, "64001", () -> client.send(tx, ids(1), new byte[64_001]));
        invalid("history is 17", () -> client.order(tx, ids(1), 17));
        invalid("retry token", () -> client.sendAsync(new Request(tx, ids(1), NONE).withRetryToken("soon")).join());
        invalid("seq is -1", () -> new Position(0, -1));
        try (var feed = Subscription.open(CONFIG, 1, Position.START); var reader = Reader.open(CONFIG)) {
            invalid("most is 0", () -> feed.nextBatch(0, LONG));
            invalid("wait", () -> feed.nextBatch(1, LONG.negated()));
            invalid("limit is 0", () -> reader.order(1, 0));
            invalid("first is -1", () -> reader.participant(1, -1, 1));
        }
    }

    private static void placesRetriesAndQueries(Client client) {
        UUID first = UUID.randomUUID();
        Request request = new Request(first, ids(5, 0xffff_ffffL), new byte[1024]).withRetryToken(client.retryToken());
        Place place = client.send(request);
        check(place.tx().equals(first) && place.order() == 1 && place.parts().get(1).id() == 0xffff_ffffL);
        Place second = client.order(UUID.randomUUID(), ids(5), 4);
        check(second.parts().equals(List.of(new Part(5, 2, List.of(new Part.Earlier(1, first))))));
        check(client.sendAsync(request).join().equals(place));
        OrdainException differs = fails(ErrorCode.TX_DIFFERS, "payload", () -> client.send(first, ids(5), NONE));
        check(differs.code().number() == 19 && !differs.retry() && differs.participant().isEmpty());
        try (var reader = Reader.open(CONFIG)) {
            List<Transaction> found;
            do {
                found = reader.participant(5, 0, 10);
            } while (found.size() < 2);
            check(Arrays.equals(found.get(0).data(), new byte[1024]) && found.get(1).sender() == 0);
            check(reader.async(it -> it.tx(second.tx())).join().orElseThrow().order() == 2);
            check(reader.tx(UUID.randomUUID()).isEmpty() && reader.order(3, 1).isEmpty());
            check(!reader.bookmarkBefore(5, 0).equals(reader.bookmarkBefore(5, Long.MAX_VALUE)));
        }
        try (var feed = Subscription.open(CONFIG, 5, new Position(place.instance() + 1, 0))) {
            fails(ErrorCode.INSTANCE_CHANGED, "instance", () -> feed.nextBatch(1, LONG));
        }
    }

    private static void outcomesAreGivenAndAwaited(Client client) {
        byte[] paid = {1, 2};
        String ticket = client.send(UUID.randomUUID(), new long[] {560}, paid).ticket();
        try (var feed = Subscription.openAt(CONFIG, 560, ""); var responder = Outcomes.respondFor(CONFIG, 560);
                var asker = Outcomes.open(CONFIG)) {
            Transaction tx = feed.nextBatch(1, LONG).transactions().get(0);
            check(responder.nextQuestion(Duration.ZERO).isEmpty());
            var outcome = CompletableFuture.supplyAsync(() -> asker.await(ticket, 560, 255, LONG));
            check(responder.nextQuestion(LONG).orElseThrow().equals(new Outcomes.Question(tx.order(), 255)));
            responder.give(tx.ticket(), 255, paid);
            responder.give(tx.ticket(), 0, NONE);
            check(Arrays.equals(outcome.join(), paid) && asker.await(ticket, 560, 0, LONG).length == 0);
            fails(ErrorCode.TIMEOUT, "already ordered", () -> asker.await(ticket, 560, 1, Duration.ofMillis(10)));
            invalid("can only request", () -> asker.give(ticket, 0, paid));
            invalid("number", () -> responder.give(ticket, 256, paid));
            Thread.currentThread().interrupt();
            fails(ErrorCode.INTERRUPTED, "", () -> asker.await(ticket, 560, 1, LONG));
            check(Thread.interrupted());
        }
    }

    private static void threadsAndCallbacksShareAClient(Client client) {
        Runnable work = ()
                -> IntStream.range(0, 100).forEach(number
                        -> client.sendAsync(UUID.randomUUID(), ids(6), NONE)
                                .thenApply(place -> client.order(UUID.randomUUID(), ids(6), 0))
                                .join());
        var threads =
                IntStream.range(0, 4).mapToObj(at -> CompletableFuture.runAsync(work, it -> new Thread(it).start()));
        threads.toList().forEach(CompletableFuture::join);
        check(client.order(UUID.randomUUID(), ids(6), 0).parts().get(0).seq() == 801);
    }

    private static void aCancelledBatchIsNotLost(Client client) {
        try (var feed = Subscription.open(CONFIG, 77, Position.START)) {
            for (long seq = 1; seq <= 200; seq++) {
                CompletableFuture<Batch> next = feed.nextBatchAsync(1, LONG);
                CompletableFuture<Place> sent = client.sendAsync(UUID.randomUUID(), ids(77), new byte[1]);
                Batch batch = next.cancel(true) ? feed.nextBatch(1, LONG) : next.join();
                check(batch.position().seq() == seq && batch.transactions().get(0).order() == sent.join().order());
            }
        }
    }

    private static void nothingIsLostWhenAServerIsKilled(Client client) {
        try (var registry = Registry.open(CONFIG); var feed = Subscription.open(CONFIG, 7, Position.START)) {
            registry.add(7, 1 << 24);
            CompletableFuture<Batch> next = feed.nextBatchAsync(100, LONG);
            List<CompletableFuture<Place>> places = new ArrayList<>();
            for (int number = 0; number < 5000; number++) {
                places.add(client.sendAsync(UUID.randomUUID(), ids(7), ByteBuffer.allocate(4).putInt(number).array()));
                if (number == 2500) {
                    kill(1);
                }
            }
            long seq = 0;
            for (Batch batch = next.join();; batch = feed.nextBatch(100, LONG)) {
                for (Transaction tx : batch) {
                    Place place = places.get(ByteBuffer.wrap(tx.data()).getInt()).join();
                    check(tx.seq() == ++seq && place.order() == tx.order() && place.parts().equals(tx.parts()));
                    check(tx.order() == 803 + seq);
                }
                feed.ack(batch.position());
                if (seq == places.size()) {
                    break;
                }
            }
            while (!feed.isAcked()) {
                Thread.yield();
            }
            registry.remove(7);
        }
    }

    private static void cursors(Client client) throws Exception {
        try (var registry = Registry.open(CONFIG); var feed = Subscription.ofCursor(CONFIG, 70, "one", "")) {
            invalid("letters", () -> registry.addCursor(70, "a b"));
            var one = registry.addCursor(70, "one", 0L, 65536L, LONG);
            check(one.equals(new Registry.Cursor(70, "one", LONG, new Backlog(70, 0, 0, 0, 65536, 0))));
            check(registry.addCursor(Registry.WHOLE_ORDER, "audit").participant() == Registry.WHOLE_ORDER);
            long order = client.send(UUID.randomUUID(), new long[] {70}, NONE).order();
            feed.ack(feed.nextBatch(1, LONG).position());
            while (!feed.isAcked()) {
                Thread.sleep(1);
            }
            registry.ackCursor(Registry.WHOLE_ORDER, "audit", order);
            check(registry.cursors().stream().map(it -> it.backlog().acked()).toList().equals(List.of(1L, order)));
            registry.cursors().forEach(it -> registry.removeCursor(it.participant(), it.name()));
            check(registry.cursors().isEmpty());
        }
    }

    private static void registryBookmarksAndValues(Client client) throws Exception {
        try (var registry = Registry.open(CONFIG); var feed = Subscription.open(CONFIG, 9, Position.START)) {
            check(registry.add(9, 1 << 16).equals(new Backlog(9, 0, 0, 0, 1 << 16, 0)));
            Place first = client.send(UUID.randomUUID(), ids(9), new byte[] {42});
            Batch batch = feed.nextBatch(1, LONG);
            var bytes = new ByteArrayOutputStream();
            new ObjectOutputStream(bytes).writeObject(batch);
            Batch copy = (Batch) new ObjectInputStream(new ByteArrayInputStream(bytes.toByteArray())).readObject();
            check(copy.equals(batch) && copy.hashCode() == batch.hashCode() && copy.toString().contains("data=2a"));
            Transaction tx = copy.transactions().get(0);
            check(tx.sender() == Transaction.principal("dev") && tx.bookmark().equals(batch.bookmark()));
            feed.ack(tx.bookmark());
            while (!feed.isAcked()) {
                Thread.yield();
            }
            check(List.of(registry.ack(9, 1)).equals(registry.list()));
            registry.remove(9);
            fails(ErrorCode.REFUSED, "not registered", () -> registry.remove(9));
            invalid("bookmark", () -> Subscription.ofOrder(CONFIG, tx.bookmark()));
            try (var all = Subscription.ofOrder(CONFIG, new Position(client.instance(), first.order() - 1))) {
                check(all.nextBatch(1, LONG).transactions().get(0).tx().equals(first.tx()));
            }
        }
        fails(ErrorCode.INSTANCE_CHANGED, "instance", () -> Client.connect(CONFIG, client.instance() ^ 1));
    }

    private static void callsInLineKeepTheirDeadlines(Client client) {
        try (var feed = Subscription.open(CONFIG, 78, Position.START)) {
            CompletableFuture<Batch> first = feed.nextBatchAsync(1, LONG);
            check(feed.nextBatchAsync(1, Duration.ofMillis(100)).join().transactions().isEmpty() && !first.isDone());
            client.send(UUID.randomUUID(), ids(78), NONE);
            check(first.join().position().seq() == 1);
        }
        try (var reader = Reader.open(CONFIG.withTimeout(Duration.ofMillis(100)))) {
            CompletableFuture<Boolean> gate = new CompletableFuture<>();
            var first = reader.async(it -> gate.join());
            fails(ErrorCode.UNREACHABLE, "behind other calls", reader.async(it -> it.order(0, 1))::join);
            check(gate.complete(true) && first.join());
        }
    }

    private static void onlyTheNativeClientTimesOutASendInOrder() throws Exception {
        try (Client client = Client.connectInOrder(CONFIG)) {
            Field[] fields = {Client.class.getDeclaredField("timeoutNs"), Client.class.getDeclaredField("turns")};
            Field.setAccessible(fields, true);
            // As if the wait for room had taken all the time, and the answer were slow.
            fields[0].setLong(client, 0);
            Lock turns = (Lock) fields[1].get(client);
            turns.lock();
            var sent = CompletableFuture.supplyAsync(() -> client.send(UUID.randomUUID(), ids(79), NONE));
            Thread.sleep(500);
            turns.unlock();
            check(sent.join().order() > 0);
        }
    }

    /** A client, after {@code use} has got the future of a send that the servers refuse. */
    private static Client afterARefusal(Consumer<CompletableFuture<Place>> use) {
        Client client = Client.connect(CONFIG);
        String id = client.newId();
        check(client.order(id, ids(80), 0).tx().equals(Request.txOf(id)));
        CompletableFuture<Place> refused = client.sendAsync(id, ids(81), NONE);
        use.accept(refused);
        while (!refused.isDone()) {
            Thread.yield();
        }
        return client;
    }

    private static void closeThrowsOnlyTheFailuresThatWereNotRead() {
        List<Consumer<CompletableFuture<Place>>> ignoring = List.of(future -> {}, future -> future.thenRun(() -> {}));
        for (var use : ignoring) {
            Client client = afterARefusal(use);
            check(fails(ErrorCode.TX_DIFFERS, "has not read", client::close).getCause() != null);
            client.close();
            check(afterARefusal(use).close(LONG).size() == 1);
        }
        afterARefusal(future -> fails(ErrorCode.TX_DIFFERS, "", future::join)).close();
        afterARefusal(future -> fails(ErrorCode.TX_DIFFERS, "", future.thenApply(Place::order)::join)).close();
        afterARefusal(future -> future.thenApply(Place::order).exceptionally(error -> 0L)).close();

        Client caller = Client.connect(CONFIG);
        String id = caller.newId();
        caller.send(id, ids(80), NONE);
        caller.callAsync(id, ids(81), NONE);
        fails(ErrorCode.TX_DIFFERS, "has not read", caller::close);

        try (Client retrying = Client.connect(CONFIG)) {
            CompletableFuture<Place> refused = retrying.sendAsync(id, ids(81), NONE);
            while (!refused.isDone()) {
                Thread.yield();
            }
            retrying.send(id, ids(80), NONE);
        }
    }

    private static void waitingForARefusedAcknowledgementThrows() {
        try (var feed = Subscription.open(CONFIG, 80)) {
            feed.ack(feed.nextBatch(1, LONG).bookmark());
            fails(ErrorCode.GONE, "not registered", () -> {
                while (!feed.isAcked()) {
                    Thread.yield();
                }
            });
        }
    }

    private static void threadsTakeTurnsAtScarceRoom() {
        try (Client client = Client.connect(CONFIG.withInFlightMax(1))) {
            AtomicInteger left = new AtomicInteger(400);
            Runnable work = () -> {
                int sent = 0;
                for (; left.getAndDecrement() > 0; sent++) {
                    client.send(UUID.randomUUID(), ids(10), NONE);
                }
                check(sent >= 20);
            };
            var threads = IntStream.range(0, 4).mapToObj(
                    at -> CompletableFuture.runAsync(work, it -> new Thread(it).start()));
            threads.toList().forEach(CompletableFuture::join);
        }
    }

    private static void aCallbackClosesItsClient() {
        Client client = Client.connect(CONFIG);
        var last = client.sendAsync(UUID.randomUUID(), ids(11), NONE).thenCompose(first -> {
            try (client) {
                return client.sendAsync(UUID.randomUUID(), ids(11), NONE);
            }
        });
        check(last.join().parts().get(0).seq() == 2);
    }

    private static void interruptTimeoutAndClose() {
        Client client = Client.connect(CONFIG.withInFlightMax(2));
        Client impatient = Client.connect(CONFIG.withTimeout(Duration.ofSeconds(2)));
        Subscription feed = Subscription.open(CONFIG, 8, Position.START);
        kill(2);
        kill(3);
        Request request = new Request(UUID.randomUUID(), ids(8), NONE);
        OrdainException late = fails(ErrorCode.TIMEOUT, "same id", () -> impatient.send(request));
        check(late.mayHavePlace() && late.retry());
        CompletableFuture.delayedExecutor(100, TimeUnit.MILLISECONDS).execute(Thread.currentThread()::interrupt);
        check(fails(ErrorCode.INTERRUPTED, "", () -> client.send(request)).mayHavePlace());
        fails(ErrorCode.INTERRUPTED, "", () -> feed.nextBatch(1, LONG));
        check(Thread.interrupted());
        CompletableFuture<Place> inFlight = client.trySend(request);
        check(!fails(ErrorCode.FULL, "in flight", () -> client.trySend(request)).mayHavePlace());
        CompletableFuture<Batch> waiting = feed.nextBatchAsync(1, LONG);
        Reader reader = Reader.open(CONFIG);
        var query = reader.async(it -> it.order(0, 1));
        check(fails(ErrorCode.CLOSED, "has not read", client::close).mayHavePlace());
        for (int twice = 0; twice < 2; twice++) {
            client.close();
            impatient.close();
            feed.close();
            reader.close();
        }
        fails(ErrorCode.CLOSED, "", query::join);
        check(fails(ErrorCode.CLOSED, "", inFlight::join).mayHavePlace());
        check(!fails(ErrorCode.CLOSED, "", () -> client.send(request)).mayHavePlace());
        fails(ErrorCode.CLOSED, "", waiting::join);
        fails(ErrorCode.CLOSED, "", client::retryToken);
    }
}
