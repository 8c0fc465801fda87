package ordain.internal;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import org.sqlite.ProgressHandler;

/** Keeps a function from committing through sqlite-jdbc, and gives it the call's clock and dice. */
final class SqliteDriver extends Driver {
    /** The driver's note of whether it is in autocommit mode, and its setter. */
    private final Object config;
    private final Method setAutoCommit;
    private final Object listener;
    private final Method removeListener;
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
        SqliteFunction.RUN.set(run);
        isRunning = true;
    }

    @Override
    public void endRun() throws SQLException {
        isRunning = false;
        SqliteFunction.RUN.set(null);
        claimAutoCommit(false);
        if (isRolledBack) {
            isRolledBack = false;
            ProgressHandler.clearHandler(connection());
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
