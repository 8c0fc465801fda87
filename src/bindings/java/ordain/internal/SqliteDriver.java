package ordain.internal;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.sqlite.ProgressHandler;

/** Keeps a function from committing through sqlite-jdbc, and gives it the call's clock and dice. */
final class SqliteDriver extends Driver {
    /** The driver's note of whether it is in autocommit mode, and its setter. */
    private final Object config;
    private final Method setAutoCommit;
    private final Object listener;
    private final Method removeListener;
    private final Set<String> clockReaders = new TreeSet<>();
    /** The functions that indexes, checks and generated columns call, and the schema that says so. */
    private final Set<String> pure = new HashSet<>();
    private Map<String, String> schema = Map.of();
    private boolean isRunning;
    private boolean isRolledBack;

    SqliteDriver(Connection db, Library library) throws SQLException {
        super(db, library);
        try {
            config = db.getClass().getMethod("getConnectionConfig").invoke(db);
            setAutoCommit = config.getClass().getMethod("setAutoCommit", boolean.class);
            Class<?> kind = Class.forName("org.sqlite.SQLiteCommitListener", false, db.getClass().getClassLoader());
            listener = Proxy.newProxyInstance(kind.getClassLoader(), new Class<?>[] {kind}, this::listen);
            removeListener = db.getClass().getMethod("removeCommitListener", kind);
            SqliteFunction.install(db);
            db.getClass().getMethod("addCommitListener", kind).invoke(db, listener);
        } catch (ReflectiveOperationException | LinkageError unfit) {
            throw new SQLException(
                    "a replica on SQLite needs the driver sqlite-jdbc 3.30 or later, on the same class path as Ordain",
                    unfit);
        }
    }

    private Object listen(Object proxy, Method method, Object[] args) throws SQLException {
        switch (method.getName()) {
            case "hashCode":
                return System.identityHashCode(proxy);
            case "equals":
                return proxy == args[0];
            case "toString":
                return "Ordain's listener";
            case "onRollback":
                if (isRunning && !isRolledBack) {
                    isRolledBack = true;
                    Interrupter.install(connection());
                }
                return null;
            default:
                return null;
        }
    }

    /** After {@code ON CONFLICT ROLLBACK} there is no transaction, so a further statement would commit by itself. */
    private static final class Interrupter extends ProgressHandler {
        static void install(Connection db) throws SQLException {
            setHandler(db, 1, new Interrupter());
        }

        @Override
        protected int progress() {
            return 1;
        }
    }

    @Override
    public void beginRun(Run run) throws SQLException {
        super.beginRun(run);
        // The driver now refuses to commit or roll back, also through a reference from before `serve`. The transaction
        // stays open, since this changes only the driver's note.
        claimAutoCommit(true);
        clockReaders.clear();
        SqliteFunction.RUNNING.set(new SqliteFunction.Running(run, clockReaders));
        isRunning = true;
    }

    @Override
    public void endRun() throws SQLException {
        isRunning = false;
        SqliteFunction.RUNNING.set(null);
        claimAutoCommit(false);
        if (isRolledBack) {
            isRolledBack = false;
            ProgressHandler.clearHandler(connection());
        }
        // The time would damage an index. SQLite's own functions know when an index calls them, but ours do not.
        if (!clockReaders.isEmpty()) {
            findPureFunctions();
            clockReaders.retainAll(pure);
            for (String name : clockReaders) {
                refuse(name + "() must not get 'now' or 'localtime', because an index, a CHECK or a generated column "
                        + "uses it. For the current time, pass CURRENT_TIMESTAMP");
            }
        }
    }

    private void findPureFunctions() throws SQLException {
        Map<String, String> now = new LinkedHashMap<>();
        String tables = "SELECT tbl_name, group_concat(sql) FROM sqlite_master WHERE rootpage > 0 GROUP BY 1";
        try (var query = connection().createStatement(); var rows = query.executeQuery(tables)) {
            while (rows.next()) {
                now.put(rows.getString(1), rows.getString(2));
            }
        }
        if (!now.equals(schema)) {
            schema = now;
            pure.clear();
            now.keySet().forEach(this::addPureFunctions);
        }
    }

    private void addPureFunctions(String table) {
        String insert = "EXPLAIN INSERT INTO \"" + table.replace("\"", "\"\"") + "\" DEFAULT VALUES";
        try (var query = connection().createStatement(); var steps = query.executeQuery(insert)) {
            while (steps.next()) {
                if (steps.getString("opcode").equals("PureFunc")) {
                    pure.add(steps.getString("p4").split("\\(")[0].toLowerCase(Locale.ROOT));
                }
            }
        } catch (SQLException takesNoRows) {
            // Then it stores no time either.
        }
    }

    private void claimAutoCommit(boolean isOn) throws SQLException {
        try {
            setAutoCommit.invoke(config, isOn);
        } catch (ReflectiveOperationException fault) {
            throw new SQLException("cannot set the driver's autocommit mode", fault);
        }
    }

    @Override
    public void close() {
        try {
            if (!connection().isClosed()) {
                removeListener.invoke(connection(), listener);
            }
        } catch (ReflectiveOperationException | SQLException fault) {
            throw new IllegalStateException("the driver's commit listener cannot be removed", fault);
        }
    }
}
