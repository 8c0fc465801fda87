package ordain.internal;

import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.SQLException;
import java.util.Optional;

/**
 * Shows every statement that PostgreSQL's driver sends on a connection.
 *
 * <p>JDBC offers no way to do that: a function may use a statement that was prepared before {@code serve}, or reach the
 * connection through {@code unwrap}. But the driver sends all statements through the connection's query executor, so
 * the tap takes that object's place while the replica runs. The connection's {@code CopyManager} has its own reference.
 */
final class PostgresTap implements InvocationHandler {
    interface Listener {
        /** The statement is not sent if this throws. */
        void note(String text) throws SQLException;

        void noteError(SQLException error);

        /** Something has gone to the server whose text is not known. */
        void noteUnseen();
    }

    private final Object connection;
    private final Field field;
    private final Object copyManager;
    private final Field copyManagersField;
    private final Object executor;
    private final Method getTransactionState;
    /** The methods of the driver's {@code Query} that give its text, without and with its parameters. */
    private final Method getNativeSql;
    private final Method toStringWithParameters;
    private boolean hasCarriedStatements;
    /** Null between the runs of the function. */
    private Listener listener;

    private PostgresTap(Object connection) throws ReflectiveOperationException {
        ClassLoader loader = connection.getClass().getClassLoader();
        Class<?> query = Class.forName("org.postgresql.core.Query", false, loader);
        Class<?> parameters = Class.forName("org.postgresql.core.ParameterList", false, loader);
        this.connection = connection;
        field = Class.forName("org.postgresql.jdbc.PgConnection", false, loader).getDeclaredField("queryExecutor");
        field.setAccessible(true);
        copyManager = field.getDeclaringClass().getMethod("getCopyAPI").invoke(connection);
        copyManagersField = copyManager.getClass().getDeclaredField("queryExecutor");
        copyManagersField.setAccessible(true);
        executor = field.get(connection);
        getTransactionState = field.getType().getMethod("getTransactionState");
        getNativeSql = query.getMethod("getNativeSql");
        toStringWithParameters = query.getMethod("toString", parameters);
    }

    /** Empty if this version of the driver is built differently, or the JVM forbids the change. */
    static Optional<PostgresTap> install(Object connection) {
        try {
            PostgresTap tap = new PostgresTap(connection);
            Class<?> kind = tap.field.getType();
            tap.setExecutor(Proxy.newProxyInstance(kind.getClassLoader(), new Class<?>[] {kind}, tap));
            return Optional.of(tap);
        } catch (ReflectiveOperationException | RuntimeException refused) {
            // The replica works without it, and logs that its calls cannot share a commit.
            return Optional.empty();
        }
    }

    private void setExecutor(Object value) throws IllegalAccessException {
        field.set(connection, value);
        copyManagersField.set(copyManager, value);
    }

    void remove() {
        try {
            setExecutor(executor);
        } catch (IllegalAccessException refused) {
            throw new IllegalStateException("the driver's query executor cannot be put back", refused);
        }
    }

    void listen(Listener listener) {
        this.listener = listener;
    }

    boolean hasCarriedStatements() {
        return hasCarriedStatements;
    }

    boolean isTransactionSound() throws SQLException {
        try {
            return getTransactionState.invoke(executor).toString().equals("OPEN");
        } catch (ReflectiveOperationException fault) {
            throw new SQLException("cannot read the driver's transaction state", fault);
        }
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] args) throws Throwable {
        String name = method.getName();
        if (name.equals("execute")) {
            hasCarriedStatements = true;
            noteExecution(args[0], args[1]);
        } else if (listener != null && (name.equals("startCopy") || name.equals("fastpathCall"))) {
            listener.noteUnseen();
        }
        try {
            return method.invoke(executor, args);
        } catch (InvocationTargetException thrown) {
            if (listener != null && thrown.getCause() instanceof SQLException error) {
                listener.noteError(error);
            }
            throw thrown.getCause();
        }
    }

    /** The driver passes one query with its parameters, or for a batch an array of each. */
    private void noteExecution(Object queries, Object parameters) throws SQLException {
        if (listener == null) {
            return;
        }
        if (queries instanceof Object[] batch && parameters instanceof Object[] batchParameters) {
            for (int index = 0; index < batch.length; index++) {
                noteQuery(batch[index], batchParameters[index]);
            }
        } else {
            noteQuery(queries, parameters);
        }
    }

    private void noteQuery(Object query, Object parameters) throws SQLException {
        try {
            String text = (String) getNativeSql.invoke(query);
            if (PostgresDriver.SETTING_AS_PARAMETER.matcher(text).find()) {
                text = (String) toStringWithParameters.invoke(query, parameters);
            }
            listener.note(text);
        } catch (ReflectiveOperationException | IllegalArgumentException unknown) {
            listener.noteUnseen();
        }
    }
}
