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
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * Notes the statements of a service's function, and keeps PostgreSQL's driver from preparing them on the server.
 *
 * <p>The driver does that at a statement's fifth use. From then on it keeps the parameters' types, and reads binary
 * values, of which {@code getString} gives other texts. So a replica's results would depend on its last restart.
 *
 * <p>A {@link PostgresTap} shows all statements. Without one, only those are seen that the function makes through the
 * connection that it is lent, and so each call gets a commit of its own.
 *
 * <p>This class is not part of the API.
 */
public final class PostgresDriver implements PostgresTap.Listener {
    /** Of a run with more different statements, the rest stay unseen. */
    private static final int TEXTS_MAX = 1000;
    static final Pattern SETTING_AS_PARAMETER = Pattern.compile("set_config\\s*\\(\\s*[?$]", Pattern.CASE_INSENSITIVE);

    private final Set<String> texts = new HashSet<>();
    private boolean hasSeenAll;
    /** The statements whose texts are needed with their parameters. */
    private final List<Statement> withParameters = new ArrayList<>();
    /** The driver's own connection and its setter. They are null for another driver than the usual one. */
    private Object connection;
    private Method setThreshold;
    private int threshold;
    /** Null if the driver does not allow one. */
    private final PostgresTap tap;

    public PostgresDriver(Connection db) throws SQLException {
        // Reflection keeps this library free of that driver.
        try {
            Class<?> kind = Class.forName("org.postgresql.PGConnection", false, db.getClass().getClassLoader());
            if (db.isWrapperFor(kind)) {
                connection = db.unwrap(kind);
                threshold = (Integer) kind.getMethod("getPrepareThreshold").invoke(connection);
                setThreshold = kind.getMethod("setPrepareThreshold", int.class);
            }
        } catch (ReflectiveOperationException otherDriver) {
            connection = null;
        }
        tap = connection == null ? null : PostgresTap.install(connection).orElse(null);
    }

    public void close() {
        if (tap != null) {
            tap.remove();
        }
    }

    public void beginRun() throws SQLException {
        texts.clear();
        // The library's own statements have shown by now whether this version of the driver goes through the tap.
        hasSeenAll = tap != null && tap.hasCarriedStatements();
        prepareAfter(0);
        if (tap != null) {
            tap.listen(this);
        }
    }

    public void endRun() throws SQLException {
        if (tap != null) {
            tap.listen(null);
        }
        // The driver shows a statement with its last parameters in place.
        withParameters.forEach(statement -> note(statement.toString()));
        withParameters.clear();
        prepareAfter(threshold);
    }

    /** With 0, new statements are never prepared. */
    private void prepareAfter(int uses) throws SQLException {
        if (connection == null) {
            return;
        }
        try {
            setThreshold.invoke(connection, uses);
        } catch (ReflectiveOperationException fault) {
            throw new SQLException("cannot set the driver's prepareThreshold", fault);
        }
    }

    /** The statements of the last run that were seen. */
    public List<String> texts() {
        return List.copyOf(texts);
    }

    /** Whether the last run has surely had no others. */
    public boolean hasSeenAll() {
        return hasSeenAll;
    }

    /** Whether the driver knows that the transaction is open, and that no error has aborted it. */
    public boolean isTransactionSound() throws SQLException {
        return tap != null && tap.isTransactionSound();
    }

    @Override
    public void note(String text) {
        if (texts.size() < TEXTS_MAX) {
            texts.add(text);
        } else {
            noteUnseen();
        }
    }

    @Override
    public void noteUnseen() {
        hasSeenAll = false;
    }

    /** Returns what the function is to get for a statement that the connection has made with these arguments. */
    public Statement watch(Statement statement, Object[] arguments) {
        if (tap != null && tap.hasCarriedStatements()) {
            return statement;
        }
        if (statement instanceof PreparedStatement && arguments != null && arguments[0] instanceof String text) {
            if (SETTING_AS_PARAMETER.matcher(text).find()) {
                withParameters.add(statement);
            } else {
                note(text);
            }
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
