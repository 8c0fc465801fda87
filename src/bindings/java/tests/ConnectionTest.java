import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.sql.Types;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import ordain.*;

/** Tests that a call's result does not depend on the age of its connection to PostgreSQL: ConnectionTest URL. */
public final class ConnectionTest {
    private static final long[] ONE = {1};
    private static final Config CONFIG =
            new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")))
                    .withTimeout(Duration.ofSeconds(60));

    private ConnectionTest() {}

    /** The data is a statement. If it has a parameter, that follows after a bar, and the server chooses its type. */
    private static byte[] run(Connection db, Service.Call call) throws SQLException {
        String[] words = new String(call.data()).split("\\|");
        if (words.length == 1) {
            var plain = db.createStatement();
            return plain.execute(words[0]) ? firstValue(plain) : null;
        }
        try (var prepared = db.prepareStatement(words[0])) {
            prepared.setObject(1, words[1], Types.OTHER);
            prepared.execute();
            return firstValue(prepared);
        }
    }

    private static byte[] firstValue(Statement statement) throws SQLException {
        var rows = statement.getResultSet();
        rows.next();
        return rows.getString(1).getBytes();
    }

    private static void returns(Client client, String data, String wanted) {
        String result = new String(client.call(UUID.randomUUID(), ONE, data.getBytes()));
        if (!result.equals(wanted)) {
            throw new AssertionError(data + " gave " + result);
        }
    }

    /** Orders all calls before the replica starts, so that it batches them. Returns their results or errors. */
    private static List<String> inOneGo(Client client, Connection db, Service.Function function, List<String> calls)
            throws InterruptedException {
        var requests =
                calls.stream().map(data -> new Request(UUID.randomUUID(), new long[] {2}, data.getBytes())).toList();
        requests.forEach(client::send);
        Thread replica = new Thread(() -> Service.serve(CONFIG, 2, "a", db, function));
        replica.start();
        List<String> told = new ArrayList<>();
        for (Request request : requests) {
            try {
                told.add(new String(client.call(request)));
            } catch (OrdainException failed) {
                told.add(failed.code().name());
            }
        }
        replica.interrupt();
        replica.join();
        return told;
    }

    private static void callsShareCommitsUnlessTheyLeaveState(Client client, String url) throws Exception {
        try (var db = DriverManager.getConnection(url)) {
            db.createStatement().execute("""
                    CREATE SCHEMA shared; SET search_path = shared;
                    CREATE TABLE begun (bookmark text, id int UNIQUE,
                        parent int REFERENCES begun (id) DEFERRABLE INITIALLY DEFERRED)""");
            var older = db.prepareStatement("SET LOCAL app.tenant = x");
            Service.Function function = (lent, call) -> {
                switch (new String(call.data())) {
                    case "older" -> older.execute();
                    case "batch" -> {
                        var batch = lent.createStatement();
                        batch.addBatch("SET LOCAL app.tenant = x");
                        batch.executeBatch();
                    }
                    case "catch" -> {
                        try {
                            lent.createStatement().execute("SELECT 1 / 0");
                        } catch (SQLException caught) {
                            return "caught".getBytes();
                        }
                    }
                    default -> {
                        return run(lent, call);
                    }
                }
                return null;
            };
            String plain = "INSERT INTO begun SELECT bookmark FROM ordain_progress";
            String tenant = "SELECT coalesce(current_setting('app.tenant', true), '')";
            List<String> calls = new ArrayList<>(Collections.nCopies(50, plain));
            List<String> wanted = new ArrayList<>(Collections.nCopies(50, ""));
            calls.addAll(List.of("INSERT INTO begun VALUES ('', 1, 2)", "catch", "older", tenant, "batch", tenant));
            wanted.addAll(List.of("FAILED", "FAILED", "", "", "", ""));
            List<String> told = inOneGo(client, db, function, calls);
            if (!told.equals(wanted)) {
                throw new AssertionError(told);
            }
            var commits = db.createStatement().executeQuery("SELECT count(DISTINCT bookmark), count(*) FROM begun");
            commits.next();
            if (commits.getInt(1) >= 50 || commits.getInt(2) != 50) {
                throw new AssertionError(commits.getInt(2) + " calls have had " + commits.getInt(1) + " commits");
            }
        }
    }

    private static void rollbacksLeaveNoGapInASequence(String url) throws Exception {
        long[] both = {3, 4};
        var furthestRun = new AtomicLong();
        var hasRunAhead = new AtomicBoolean();
        Set<String> runs = ConcurrentHashMap.newKeySet();
        List<Thread> replicas = new ArrayList<>();
        for (long shard : both) {
            var db = DriverManager.getConnection(url);
            db.createStatement().execute(
                    "CREATE SCHEMA s%d; SET search_path = s%1$d; CREATE TABLE numbered (id serial)".formatted(shard));
            Service.Function function = (lent, call) -> {
                long order = call.transaction().order();
                boolean isDeclined = new String(call.data()).equals("no");
                // Without speculation, no shard gets past a successful call before the other has run it.
                boolean isFirstRun = runs.add(shard + " " + order);
                if (furthestRun.accumulateAndGet(order, Math::max) > order && isFirstRun && !isDeclined) {
                    hasRunAhead.set(true);
                }
                if (shard == 4 && isDeclined) {
                    throw new DeclinedException("no");
                }
                var draw = lent.prepareStatement("INSERT INTO numbered DEFAULT VALUES RETURNING id");
                draw.execute();
                return firstValue(draw);
            };
            replicas.add(new Thread(() -> Service.serve(CONFIG, shard, "a", db, function)));
        }
        replicas.forEach(Thread::start);
        try (var client = Client.connectInOrder(CONFIG)) {
            List<CompletableFuture<byte[]>> paid = new ArrayList<>();
            List<CompletableFuture<byte[]>> declined = new ArrayList<>();
            for (int index = 1; index <= 200; index++) {
                paid.add(client.callAsync(UUID.randomUUID(), both, "yes".getBytes()));
                if (index % 10 == 5) {
                    declined.add(client.callAsync(UUID.randomUUID(), both, "no".getBytes()));
                }
            }
            for (int index = 1; index <= paid.size(); index++) {
                String drawn = new String(paid.get(index - 1).join());
                if (!drawn.equals(Integer.toString(index))) {
                    throw new AssertionError("call " + index + " has drawn " + drawn);
                }
            }
            for (CompletableFuture<byte[]> call : declined) {
                Throwable error = call.handle((result, thrown) -> thrown).join();
                if (!(error instanceof OrdainException it && it.code() == ErrorCode.DECLINED)) {
                    throw new AssertionError("a call was not declined", error);
                }
            }
        } finally {
            replicas.forEach(Thread::interrupt);
        }
        if (!hasRunAhead.get()) {
            throw new AssertionError("the shards have not speculated");
        }
    }

    public static void main(String[] args) throws Exception {
        CompletableFuture.delayedExecutor(240, TimeUnit.SECONDS).execute(() -> Runtime.getRuntime().halt(3));
        java.util.logging.LogManager.getLogManager().reset();
        try (var client = Client.connect(CONFIG); var db = DriverManager.getConnection("jdbc:" + args[0])) {
            callsShareCommitsUnlessTheyLeaveState(client, "jdbc:" + args[0]);
            rollbacksLeaveNoGapInASequence("jdbc:" + args[0]);
            db.createStatement().execute("CREATE TABLE codes (code integer); SET app.shard = 7");
            Runnable serve = () -> Service.serve(CONFIG, 1, "a", db, ConnectionTest::run);
            var replica = CompletableFuture.runAsync(serve, work -> new Thread(work).start());
            String store = "INSERT INTO codes VALUES (?) RETURNING code|01";
            for (int use = 0; use < 8; use++) {
                returns(client, store, "1");
                // A binary value would be 1.0.
                returns(client, "SELECT ?::float8|1", "1");
            }
            returns(client, "DO $$BEGIN ALTER TABLE codes ALTER code TYPE text; END$$", "");
            returns(client, store, "01");

            returns(client, "SET app.shard = 8; SET DateStyle = 'ISO, DMY'; CREATE TEMP TABLE codes ()", "");
            returns(client, "SELECT set_config(?, 'x', false)|app.who", "x");
            returns(client, "SELECT concat(current_setting('app.shard'), current_setting('app.who'))", "7");
            returns(client, "SELECT '1/2/2003'::date", "2003-01-02");
            returns(client, "SELECT count(*) FROM codes", "9");

            client.send(UUID.randomUUID(), ONE, "SELECT pg_terminate_backend(pg_backend_pid())".getBytes());
            String stopped = replica.handle((nothing, thrown) -> String.valueOf(thrown)).join();
            if (!stopped.contains("connection to the database is lost") || stopped.contains("function")) {
                throw new AssertionError(stopped);
            }
        }
        System.out.println("Java's tests of a connection passed");
    }
}
