package ordain.internal;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;

/**
 * What a replica needs of a JDBC driver beyond JDBC. This class suits any driver, and its subclasses know more.
 *
 * <p>This class is not part of the API.
 */
public class Driver {
    /** What the native library provides. */
    public interface Library {
        /** Whether the text has a statement that commits or rolls back. */
        boolean endsTransaction(String text);
    }

    /** The clock and dice of the running call. */
    public interface Run {
        long tsNs();

        /** Its next random bytes. */
        byte[] draw(int count);
    }

    private static final String MUST_NOT_COMMIT = "the function must not commit, roll back or close its connection. To "
            + "undo the call, throw DeclinedException. To undo a part of it, use a savepoint";
    private static final int HARMLESS_MAX = 1000;
    private static final int HARMLESS_LENGTH_MAX = 4096;
    private static final String[] CONNECTION_CLASSES = {"org.postgresql.PGConnection", "org.sqlite.SQLiteConnection"};

    private final Connection db;
    private final Library library;
    /** Statements that are known not to end a transaction. */
    private final Set<String> harmless = new HashSet<>();
    private SQLException refusal;

    Driver(Connection db, Library library) {
        this.db = db;
        this.library = library;
    }

    public static Driver of(Connection given, Library library) throws SQLException {
        Connection db = unwrap(given);
        return switch (db.getMetaData().getDatabaseProductName()) {
            case "PostgreSQL" -> new PostgresDriver(db, library);
            case "SQLite" -> new SqliteDriver(db, library);
            default -> new Driver(db, library);
        };
    }

    /** The driver's own connection. A pool's proxy would close it after some errors that any caller can cause. */
    private static Connection unwrap(Connection given) throws SQLException {
        ClassLoader[] loaders = {given.getClass().getClassLoader(), Thread.currentThread().getContextClassLoader()};
        for (String name : CONNECTION_CLASSES) {
            for (ClassLoader loader : loaders) {
                try {
                    Class<?> kind = Class.forName(name, false, loader);
                    if (given.isWrapperFor(kind) && given.unwrap(kind) instanceof Connection own) {
                        return own;
                    }
                } catch (ClassNotFoundException otherDriver) {
                    continue;
                }
            }
        }
        return given;
    }

    public final Connection connection() {
        return db;
    }

    /** Gives the connection back to the program. */
    public void close() {}

    public void beginRun(Run run) throws SQLException {
        refusal = null;
    }

    public void endRun() throws SQLException {}

    /** Notes that the function has tried to end its transaction, and returns what to throw. */
    public final SQLException refuseCommit() {
        return refuse(MUST_NOT_COMMIT);
    }

    final SQLException refuse(String reason) {
        refusal = new SQLException(reason);
        return refusal;
    }

    /** What fails the last run, even if the function has caught it; null if there is nothing. */
    public final SQLException refusal() {
        return refusal;
    }

    /** Takes a statement that the function is about to run. */
    public void note(String text) throws SQLException {
        if (harmless.contains(text)) {
            return;
        }
        if (library.endsTransaction(text)) {
            throw refuseCommit();
        }
        if (harmless.size() < HARMLESS_MAX && text.length() <= HARMLESS_LENGTH_MAX) {
            harmless.add(text);
        }
    }

    /** The statements of the last run that were seen. */
    public List<String> texts() {
        return List.of();
    }

    /** The errors that those statements have met. */
    public List<SQLException> errors() {
        return List.of();
    }

    /** Whether the last run has surely had no other statements. */
    public boolean hasSeenAll() {
        return false;
    }

    /** Whether the driver knows that the transaction is open, and that no error has aborted it. */
    public boolean isTransactionSound() throws SQLException {
        return false;
    }

    /** Drops what the driver has looked up in the schema. */
    public void forgetSchema() {}

    /** Returns what the function is to get for a statement that the connection has made with these arguments. */
    public Statement watch(Statement statement, Object[] arguments) throws SQLException {
        if (statement instanceof PreparedStatement && arguments != null && arguments[0] instanceof String text) {
            note(text);
            return statement;
        }
        // The function may cast it to an interface of the driver.
        Set<Class<?>> kinds = new LinkedHashSet<>(List.of(statement.getClass().getInterfaces()));
        kinds.removeIf(kind -> !Modifier.isPublic(kind.getModifiers()));
        kinds.add(Statement.class);
        InvocationHandler handler = (proxy, method, args) -> pass(statement, method, args);
        ClassLoader loader = statement.getClass().getClassLoader();
        return (Statement) Proxy.newProxyInstance(loader, kinds.toArray(Class<?>[] ::new), handler);
    }

    private Object pass(Statement statement, Method method, Object[] args) throws Throwable {
        boolean runsText = method.getName().startsWith("execute") || method.getName().equals("addBatch");
        if (runsText && args != null && args[0] instanceof String text) {
            note(text);
        }
        try {
            return method.invoke(statement, args);
        } catch (InvocationTargetException thrown) {
            throw thrown.getCause();
        }
    }
}
