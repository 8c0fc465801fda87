import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import ordain.*;

/** Tests the drivers' options and hooks, on SQLite and on PostgreSQL: DriverTest URL. */
public final class DriverTest {
    private static final Config CONFIG =
            new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")))
                    .withTimeout(Duration.ofSeconds(60));
    private static final String FAILS = "failed: .*";
    private static final String REFUSED = "failed: .*must not commit.*";
    private static long lastShard = 100;

    private DriverTest() {}

    /** Adds a row, does what the call says, and returns the first value of its query, or else the number of rows. */
    private static byte[] run(Connection lent, Connection own, Service.Call call) throws SQLException {
        String text = new String(call.data());
        var sql = lent.createStatement();
        sql.executeUpdate("INSERT INTO seen (one) VALUES (1)");
        switch (text) {
            case "" -> {
            }
            case "own commit" -> own.commit();
            case "own rollback" -> own.rollback();
            case "error" -> throw new ExceptionInInitializerError("secret");
            case "array" -> {
                var insert = lent.prepareStatement("INSERT INTO pizzas VALUES (?)");
                insert.setArray(1, lent.createArrayOf("topping", new String[] {"ham"}));
                insert.executeUpdate();
            }
            case "catch rollback" -> {
                try {
                    sql.executeUpdate("INSERT OR ROLLBACK INTO seen (one) VALUES (NULL)");
                } catch (SQLException caught) {
                    lent.createStatement().executeUpdate("DELETE FROM seen");
                }
            }
            case "clock" -> {
                var row =
                        sql.executeQuery("SELECT CURRENT_TIMESTAMP, unixepoch('now', 'localtime'), random(), random()");
                Instant now = Instant.ofEpochSecond(call.transaction().tsNs() / 1_000_000_000);
                boolean isRight = now.toString().equals(row.getString(1).replace(' ', 'T') + "Z")
                        && row.getLong(2) == now.getEpochSecond() && row.getLong(3) != row.getLong(4);
                return String.valueOf(isRight).getBytes();
            }
            default -> {
                if (text.startsWith("SELECT")) {
                    return firstValue(lent, text);
                }
                sql.executeUpdate(text);
            }
        }
        return firstValue(lent, "SELECT count(*) FROM seen");
    }

    private static byte[] firstValue(Connection db, String query) throws SQLException {
        var rows = db.prepareStatement(query).executeQuery();
        rows.next();
        return rows.getString(1).getBytes();
    }

    /** Like a pool's proxy, it closes the connection after an error. */
    private static Connection pooled(Connection db) {
        Class<?>[] kinds = {Connection.class};
        return (Connection) Proxy.newProxyInstance(DriverTest.class.getClassLoader(), kinds, (proxy, method, args) -> {
            try {
                return method.invoke(db, args);
            } catch (InvocationTargetException thrown) {
                db.close();
                throw thrown.getCause();
            }
        });
    }

    /** Runs a replica of this shard. The steps are calls, each followed by a pattern for its answer. */
    private static void check(Client client, long shard, Connection db, String... steps) throws Exception {
        Service.Function function = (lent, call) -> run(lent, db, call);
        Thread replica = new Thread(() -> Service.serve(CONFIG, shard, "a", pooled(db), function));
        replica.start();
        try {
            for (int index = 0; index < steps.length; index += 2) {
                String told;
                try {
                    told = new String(client.call(UUID.randomUUID(), new long[] {shard}, steps[index].getBytes()));
                } catch (OrdainException error) {
                    told = (error.code() == ErrorCode.FAILED ? "failed: " : "") + error.getMessage();
                }
                if (!told.matches(steps[index + 1]) || told.contains("secret")) {
                    throw new AssertionError(db.getMetaData().getURL() + ": " + steps[index] + " gave " + told);
                }
            }
        } finally {
            replica.interrupt();
            replica.join();
        }
    }

    private static void sqlite(Client client) throws Exception {
        try (var db = DriverManager.getConnection("jdbc:sqlite::memory:")) {
            db.createStatement().executeUpdate("CREATE TABLE seen (one NOT NULL, at DEFAULT CURRENT_DATE)");
            db.createStatement().executeUpdate("CREATE INDEX by_day ON seen (date(at))");
            check(client, ++lastShard, db, "", "1", "DELETE FROM seen; COMMIT", REFUSED, "own commit", FAILS,
                    "own rollback", FAILS, "catch rollback", FAILS, "error", "failed: .*ExceptionInInitializerError.*",
                    "", "2", "clock", "true", "SELECT length(randomblob(9))", "9");
            String storeNow = "INSERT INTO seen VALUES (1, 'now')";
            check(client, lastShard, db, "clock", "true", storeNow, "failed: .*date.. must not get 'now'.*");
        }
    }

    /** Three replicas have values of every type, and different rows in a local table. Two have the same other rows. */
    private static void comparing() throws Exception {
        long shard = ++lastShard;
        var stopped = new CompletableFuture<OrdainException>();
        var replicas = new ArrayList<Thread>();
        for (String name : new String[] {"a", "b", "c"}) {
            var db = DriverManager.getConnection("jdbc:sqlite::memory:");
            db.createStatement().executeUpdate("CREATE TABLE outbox AS SELECT '" + name + "' AS mail");
            db.createStatement().executeUpdate("CREATE TABLE things (id INTEGER PRIMARY KEY, thing);"
                    + "INSERT INTO things (thing) VALUES (NULL), (1), (1 << 40), ('text'), (zeroblob(200000)), ("
                    + (name.equals("c") ? "0.1" : "0.2") + ")");
            replicas.add(new Thread(() -> {
                try {
                    var options = new Service.Options().withLocalTables("outbox");
                    Service.serve(CONFIG, shard, name, db, (lent, call) -> null, options);
                } catch (OrdainException error) {
                    stopped.complete(name.equals("c") ? error : null);
                }
            }));
        }
        replicas.forEach(Thread::start);
        OrdainException error = stopped.get();
        for (Thread replica : replicas) {
            replica.interrupt();
            replica.join();
        }
        if (error == null || !error.getMessage().contains("table `things`")) {
            throw new AssertionError("the wrong replica has stopped, or for the wrong reason: " + error);
        }
    }

    private static Connection connect(String url) throws SQLException {
        var db = DriverManager.getConnection(url);
        db.createStatement().execute("CREATE SCHEMA s" + ++lastShard);
        db.createStatement().execute("SET search_path = s" + lastShard);
        db.createStatement().execute("CREATE TABLE seen (id serial, one int)");
        return db;
    }

    private static void postgresOptions(Client client, String url) throws Exception {
        String[] matrix = {"autosave=always&cleanupSavepoints=true", "autosave=conservative&prepareThreshold=1",
                "preferQueryMode=simple", "prepareThreshold=-1&stringtype=unspecified",
                "prepareThreshold=0&defaultRowFetchSize=1&reWriteBatchedInserts=true"};
        for (String options : matrix) {
            try (var db = connect(url + "&" + options)) {
                check(client, lastShard, db, "", "1", "SELECT secret", FAILS, "own commit", REFUSED, "", "2");
                check(client, lastShard, db, "SELECT max(id) FROM seen", "3");
            }
        }
    }

    private static void postgres(Client client, String url) throws Exception {
        java.util.TimeZone.setDefault(java.util.TimeZone.getTimeZone("Asia/Tokyo"));
        try (var db = connect(url)) {
            db.createStatement().execute("CREATE TYPE topping AS ENUM ('ham'); CREATE TABLE pizzas (on_top topping[])");
            String replaceType = "ALTER TYPE topping RENAME TO old; CREATE TYPE topping AS ENUM ('ham');"
                    + "ALTER TABLE pizzas ALTER on_top TYPE topping[] USING on_top::text[]::topping[]; DROP TYPE old";
            check(client, lastShard, db, "array", "1", replaceType, "2", "array", "3", "ROLLBACK; DELETE FROM seen",
                    REFUSED, "own rollback", REFUSED, "SELECT now()", "failed: .*uses now.*", "", "4",
                    "SELECT current_setting('timezone')", "UTC");
        }
    }

    public static void main(String[] args) throws Exception {
        CompletableFuture.delayedExecutor(240, TimeUnit.SECONDS).execute(() -> Runtime.getRuntime().halt(3));
        java.util.logging.LogManager.getLogManager().reset();
        try (var client = Client.connect(CONFIG)) {
            sqlite(client);
            comparing();
            postgresOptions(client, "jdbc:" + args[0]);
            postgres(client, "jdbc:" + args[0]);
        }
        System.out.println("Java's tests of drivers passed");
    }
}
