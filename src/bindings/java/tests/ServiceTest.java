import java.io.EOFException;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import ordain.*;

/** Tests calls and a service on SQLite, against the cluster of `ordain dev` that the environment names. */
public final class ServiceTest {
    private static final long[] ONE = {1};
    private static final Config CONFIG =
            new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")))
                    .withTimeout(Duration.ofSeconds(60));
    private static volatile boolean isDiskFull = true;

    private ServiceTest() {}

    private static byte[] count(Connection db, Service.Call call) throws Exception {
        try (var sql = db.createStatement()) {
            sql.executeUpdate("INSERT INTO seen VALUES (1)");
            switch (new String(call.data())) {
                case "throw" -> throw new IllegalStateException("no apples");
                case "decline" -> throw new DeclinedException("sold out");
                case "null" -> sql.executeUpdate("INSERT INTO seen VALUES (NULL)");
                case "parse" -> throw new EOFException();
                case "commit" -> db.commit();
                case "column" ->
                    db.createStatement().executeQuery("INSERT INTO seen VALUES (1) RETURNING one").getBytes("no");
                case "memory" -> returns("", new byte[Integer.MAX_VALUE]);
                case "rollback" -> sql.executeUpdate("INSERT OR ROLLBACK INTO seen VALUES (NULL)");
                case "alone" -> call.verdictOf(2);
                case "disk" -> {
                    if (isDiskFull) {
                        throw new IllegalStateException(
                                new FileSystemException("log", null, "No space left on device"));
                    }
                }
                default -> {
                }
            }
            return call.data().length == 0 ? new byte[64_001]
                                           : sql.executeQuery("SELECT count(*) FROM seen").getBytes(1);
        }
    }

    private static OrdainException fails(ErrorCode code, String words, CompletableFuture<?> future) {
        try {
            future.join();
        } catch (CompletionException thrown) {
            if (thrown.getCause() instanceof OrdainException it && it.code() == code
                    && it.getMessage().contains(words)) {
                return it;
            }
            throw thrown;
        }
        throw new AssertionError("no " + code);
    }

    private static void returns(String wanted, byte[] result) {
        if (!wanted.equals(new String(result))) {
            throw new AssertionError(new String(result));
        }
    }

    private static Thread start(long shard, Service.Function function, Service.Options options) throws Exception {
        var db = DriverManager.getConnection("jdbc:sqlite::memory:");
        var replica = new Thread(() -> Service.serve(CONFIG, shard, "a", db, function, options));
        replica.start();
        return replica;
    }

    private static void longVerdictsAndResultsArrive() throws Exception {
        long[] both = {11, 12};
        Service.Function function = (open, call) -> {
            if (call.participant() == 12) {
                return call.verdictOf(11);
            }
            call.giveVerdict("v".repeat(8192).getBytes());
            return "r".repeat(64_000).getBytes();
        };
        var shards = List.of(start(11, function, new Service.Options()), start(12, function, new Service.Options()));
        try (var client = Client.connect(CONFIG)) {
            var calls = Stream.generate(() -> new Request(UUID.randomUUID(), both, new byte[1])).limit(20);
            for (var results : calls.map(client::callAllAsync).toList()) {
                returns("r".repeat(64_000), results.join().get(11L));
                returns("v".repeat(8192), results.join().get(12L));
            }
        } finally {
            shards.forEach(Thread::interrupt);
        }
    }

    /** Starts a replica that answers each call with its payload. */
    private static Thread echo(long shard) throws Exception {
        return start(shard, (open, call) -> call.data(), new Service.Options());
    }

    private static void resultsAreLongAndATimeoutNamesTheShardThatIsDown() throws Exception {
        long[] both = {15, 77};
        Thread first = echo(15);
        Thread second = echo(77);
        try (var client = Client.connect(CONFIG);
                var hasty = Client.connect(CONFIG.withTimeout(Duration.ofSeconds(5)))) {
            String longest = "0123456789".repeat(6_400);
            returns(longest, client.call(UUID.randomUUID(), both, longest.getBytes()));
            returns(longest, client.callAll(UUID.randomUUID(), both, longest.getBytes()).get(77L));
            second.interrupt();
            second.join();
            fails(ErrorCode.TIMEOUT, "77", hasty.callAsync(new Request(UUID.randomUUID(), both, new byte[1])));
        } finally {
            first.interrupt();
            second.interrupt();
        }
    }

    private static void aDeadShardHoldsUpNoInterruptAndFailsItsCallsAfterTheTimeout() throws Exception {
        long[] both = {16, 17};
        var runs = new Semaphore(0);
        Service.Function echo = (open, call) -> {
            runs.release();
            return call.data();
        };
        var db = DriverManager.getConnection("jdbc:sqlite::memory:");
        var patient = new Thread(() -> Service.serve(CONFIG, 16, "a", db, echo));
        patient.start();
        var dead = start(17, echo, new Service.Options());
        try (var client = Client.connect(CONFIG)) {
            client.callAll(UUID.randomUUID(), both, "x".getBytes());
            dead.interrupt();
            dead.join();
            runs.drainPermits();
            var waiting = client.callAsync(UUID.randomUUID(), both, "x".getBytes());
            runs.acquire();
            patient.interrupt();
            patient.join();

            var options = new Service.Options().withVoteTimeout(Duration.ofMillis(500));
            var impatient = new Thread(() -> Service.serve(CONFIG, 16, "a", db, echo, options));
            impatient.start();
            try {
                fails(ErrorCode.UNAVAILABLE, "17", waiting);
                returns("alone", client.call(UUID.randomUUID(), new long[] {16}, "alone".getBytes()));
            } finally {
                impatient.interrupt();
            }
        }
    }

    private static void shardsPassAPrice() throws Exception {
        long[] both = {13, 14};
        Service.Function buy = (open, call) -> {
            if (call.participant() == 13) {
                call.giveVerdict(call.data());
                return "booked".getBytes();
            }
            if (call.verdictOf(13).length > 2) {
                throw new DeclinedException("too dear");
            }
            return call.verdictOf(13);
        };
        var options = new Service.Options().withTogether(both);
        var shards = List.of(start(13, buy, options), start(14, buy, options));
        try (var client = Client.connect(CONFIG)) {
            var results = client.callAll(UUID.randomUUID(), both, "12".getBytes());
            returns("booked", results.get(13L));
            returns("12", results.get(14L));
            returns("9", client.callAllAsync(new Request(UUID.randomUUID(), both, "9".getBytes())).join().get(14L));
            refuses(ErrorCode.DECLINED, "too dear", () -> client.callAll(UUID.randomUUID(), both, "120".getBytes()));
            var declined = fails(ErrorCode.DECLINED, "", client.callAsync(UUID.randomUUID(), both, "120".getBytes()));
            returns("14", Long.toString(declined.participant().orElseThrow()).getBytes());
        } finally {
            shards.forEach(Thread::interrupt);
        }
    }

    private static void replicaStaysBehindAStandby() throws Exception {
        var db = DriverManager.getConnection("jdbc:sqlite::memory:");
        Service.Function echo = (open, call) -> call.data();
        var invalid = new Service.Options().withBehind("site/b").withTogether(15, 16);
        refuses(ErrorCode.INVALID_ARGUMENT, "site/b", () -> Service.serve(CONFIG, 15, "a", db, echo, invalid));
        var options = new Service.Options().withBehind("missing").withKeepResults(Duration.ofDays(1));
        var replica = new Thread(() -> Service.serve(CONFIG, 15, "a", db, echo, options));
        replica.start();
        try (var client = Client.connect(CONFIG)) {
            var result = client.callAsync(UUID.randomUUID(), new long[] {15}, new byte[1]);
            returns("held", result.completeOnTimeout("held".getBytes(), 2, TimeUnit.SECONDS).join());
        } finally {
            replica.interrupt();
        }
    }

    private interface Action {
        void run() throws Exception;
    }

    private static void refuses(ErrorCode code, String words, Action action) throws Exception {
        try {
            action.run();
        } catch (OrdainException refused) {
            fails(code, words, CompletableFuture.failedFuture(refused));
            return;
        }
        throw new AssertionError("no " + code);
    }

    private static void callsByHand() throws Exception {
        try (var db = DriverManager.getConnection("jdbc:sqlite::memory:")) {
            db.createStatement().execute("CREATE TABLE seen (one NOT NULL)");
            returns("1", count(db, Service.Call.of("x".getBytes())));
        }
        var bare = Service.Call.of(new byte[0], 1, 2, 3, 4).at(3);
        returns("3", Long.toString(bare.participant()).getBytes());
        refuses(ErrorCode.INVALID_ARGUMENT, "use withVerdict", () -> bare.verdictOf(1));
        refuses(ErrorCode.INVALID_ARGUMENT, "not among", () -> bare.at(5).verdictOf(1));
        var call = bare.withVerdict(1, "120".getBytes()).withoutVerdict(2).withVerdict(4, new byte[0]);
        returns("120", call.verdictOf(1));
        refuses(ErrorCode.FAILED, "participant 2 gives no verdict", () -> call.verdictOf(2));
        refuses(ErrorCode.INVALID_ARGUMENT, "name participant 4 before 3", () -> call.verdictOf(4));
        refuses(ErrorCode.INVALID_ARGUMENT, "at most 8192", () -> call.giveVerdict(new byte[8193]));
        call.giveVerdict("yes".getBytes());
        refuses(ErrorCode.INVALID_ARGUMENT, "only one verdict", () -> call.giveVerdict("no".getBytes()));
        returns("yes", call.givenVerdict().orElseThrow());
    }

    private static void freshReads() throws Exception {
        Path file = Files.createTempFile("ordain", ".db");
        String url = "jdbc:sqlite:" + file + "?journal_mode=WAL&busy_timeout=60000";
        try (var client = Client.connect(CONFIG); var served = DriverManager.getConnection(url);
                var db = DriverManager.getConnection(url)) {
            db.createStatement().execute("CREATE TABLE seen (one NOT NULL)");
            refuses(ErrorCode.TIMEOUT, "ever run on this", () -> client.waitApplied(30, db, Duration.ofSeconds(2)));
            Thread replica = new Thread(() -> Service.serve(CONFIG, 30, "a", served, ServiceTest::count));
            replica.setDaemon(true);
            replica.start();
            for (int sent = 1; sent <= 20; sent++) {
                // Unlike a call, this returns before the replica has applied it.
                client.send(UUID.randomUUID(), new long[] {30}, "x".getBytes());
                client.waitApplied(30, db);
                try (var sql = db.createStatement()) {
                    returns(Integer.toString(sent), sql.executeQuery("SELECT count(*) FROM seen").getBytes(1));
                }
            }
            replica.interrupt();
            replica.join();
            refuses(ErrorCode.INVALID_ARGUMENT, "belongs to participant 30;", () -> client.waitApplied(31, db));
            Thread.currentThread().interrupt();
            refuses(ErrorCode.INTERRUPTED, "", () -> client.waitApplied(30, db));
            Thread.interrupted();
            db.setAutoCommit(false);
            refuses(ErrorCode.INVALID_ARGUMENT, "snapshot", () -> client.waitApplied(30, db));
        } finally {
            Files.delete(file);
        }
    }

    private static void signalServers(String signal) throws Exception {
        String pids = System.getenv("ORDAIN_PIDS").replace(',', ' ');
        new ProcessBuilder("sh", "-c", "kill -" + signal + " " + pids).start().waitFor();
    }

    private static void resumeExcusesNoLaterFailure() throws Exception {
        try (var client = Client.connectInOrder(CONFIG)) {
            UUID used = client.send(UUID.randomUUID(), new long[] {20}, new byte[1]).tx();
            signalServers("STOP");
            var refused = client.sendAsync(used, new long[] {21}, new byte[1]);
            client.resume();
            signalServers("CONT");
            fails(ErrorCode.TX_DIFFERS, "", refused);
            fails(ErrorCode.OUT_OF_TURN, "", client.sendAsync(UUID.randomUUID(), new long[] {20}, new byte[1]));
        }
    }

    public static void main(String[] args) throws Exception {
        CompletableFuture.delayedExecutor(240, TimeUnit.SECONDS).execute(() -> Runtime.getRuntime().halt(3));
        java.util.logging.LogManager.getLogManager().reset();
        try (var client = Client.connect(CONFIG); var db = DriverManager.getConnection("jdbc:sqlite::memory:")) {
            db.createStatement().execute("CREATE TABLE seen (one NOT NULL)");
            Runnable serve = () -> Service.serve(CONFIG, 1, "a", db, ServiceTest::count);
            var replica = CompletableFuture.runAsync(serve, work -> new Thread(work).start());
            var first = new Request(UUID.randomUUID(), ONE, "x".getBytes()).withRetryToken(client.retryToken());
            returns("1", client.call(first));
            String[][] failures = {{"throw", "IllegalStateException in transaction"}, {"null", "SQLiteException"},
                    {"", "64001"}, {"alone", "not another"}, {"parse", "EOFException"}, {"commit", "must not commit"},
                    {"column", "SQLException"}, {"memory", "OutOfMemoryError"}, {"rollback", "SQLiteException"}};
            for (String[] it : failures) {
                fails(ErrorCode.FAILED, it[1], client.callAsync(UUID.randomUUID(), ONE, it[0].getBytes()));
            }
            var declined = client.callAsync(UUID.randomUUID(), ONE, "decline".getBytes());
            returns("sold out", fails(ErrorCode.DECLINED, "", declined).getMessage().getBytes());
            var waiting = client.callAsync(UUID.randomUUID(), ONE, "disk".getBytes());
            fails(ErrorCode.STORE, "No space left on device", replica);
            isDiskFull = false;
            Thread again = new Thread(serve);
            again.start();
            returns("2", waiting.join());
            returns("1", client.call(first));
            again.interrupt();
            again.join();
            try (var feed = Subscription.open(CONFIG, 1, Position.START)) {
                var beyond = new Position(feed.nextBatch(1, Duration.ofSeconds(60)).position().instance(), 99);
                var error = fails(ErrorCode.PAST_THE_END, "", CompletableFuture.runAsync(() -> feed.ack(beyond)));
                returns("1", Long.toString(error.fact("last").orElseThrow()).getBytes());
            }
        }
        longVerdictsAndResultsArrive();
        aDeadShardHoldsUpNoInterruptAndFailsItsCallsAfterTheTimeout();
        shardsPassAPrice();
        resultsAreLongAndATimeoutNamesTheShardThatIsDown();
        replicaStaysBehindAStandby();
        callsByHand();
        freshReads();
        resumeExcusesNoLaterFailure();
        System.out.println("Java's service tests passed");
    }
}
