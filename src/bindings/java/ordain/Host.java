package ordain;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/** Runs a replica's statements and its function for the native library, whose {@code serve.rs} has the layout. */
final class Host {
    // The steps.
    private static final int EXECUTE = 1;
    private static final int QUERY = 2;
    private static final int COMMIT = 3;
    private static final int ROLLBACK = 4;
    private static final int APPLY = 5;
    private static final int GOES_ON = 6;
    // How a reply begins.
    private static final int RETURNED = 0;
    private static final int THREW = 1;
    // The kinds of causes.
    private static final int SQL = 1;
    private static final int SQLITE = 2;
    private static final int SYSTEM = 3;
    private static final int FATAL = 4;
    /** How deep the causes of an exception are searched. */
    private static final int CAUSES_MAX = 100;

    private final Connection db;
    private final Service.Function function;
    /** The connection as the function sees it, and the statements that this run of it has made. */
    private final Connection lent;
    private final List<Statement> statements = new ArrayList<>();
    private boolean isSqlite;
    private Throwable cause;
    private long loggedOrder;

    private static final class Reply {
        private final ByteArrayOutputStream out = new ByteArrayOutputStream();

        Reply(int kind) {
            number(kind);
        }

        Reply number(int value) {
            out.writeBytes(ByteBuffer.allocate(4).putInt(value).array());
            return this;
        }

        Reply bytes(byte[] value) {
            number(value.length);
            out.writeBytes(value);
            return this;
        }

        Reply text(String value) {
            return bytes(Objects.requireNonNullElse(value, "").getBytes(StandardCharsets.UTF_8));
        }
    }

    Host(Connection db, Service.Function function) {
        this.db = Objects.requireNonNull(db, "db");
        this.function = Objects.requireNonNull(function, "function");
        Class<?>[] kinds = {Connection.class};
        lent = (Connection) Proxy.newProxyInstance(Host.class.getClassLoader(), kinds, (it, m, args) -> lend(m, args));
    }

    void open() throws SQLException {
        db.setAutoCommit(false);
        isSqlite = db.getMetaData().getDatabaseProductName().equals("SQLite");
    }

    /** The latest exception, which may be why the replica has stopped. */
    Throwable cause() {
        return cause;
    }

    private Object lend(Method method, Object[] args) throws Throwable {
        String name = method.getName();
        if (name.equals("setAutoCommit") || args == null && List.of("commit", "rollback", "close").contains(name)) {
            throw new IllegalStateException("the function must not call " + name + ": the library ends transactions");
        }
        try {
            Object returned = method.invoke(db, args);
            if (returned instanceof Statement statement) {
                statements.add(statement);
            }
            return returned;
        } catch (InvocationTargetException thrown) {
            throw thrown.getCause();
        }
    }

    /** The native library calls it. */
    private byte[] step(byte[] bytes) {
        ByteBuffer input = Codec.result(ByteBuffer.wrap(bytes));
        Reply reply = new Reply(RETURNED);
        try {
            switch (input.getInt()) {
                case EXECUTE -> reply.number(execute(Codec.text(input)));
                case QUERY -> reply = query(Codec.text(input));
                case COMMIT -> db.commit();
                case ROLLBACK -> db.rollback();
                case APPLY -> reply = apply(new Service.Call(Codec.batch(input).transactions().get(0), input.getLong()));
                case GOES_ON -> {
                    cause = null;
                    reply.number(Thread.currentThread().isInterrupted() ? 0 : 1);
                }
                default -> throw new LinkageError("the jar and its native library do not match");
            }
        } catch (SQLException | RuntimeException fault) {
            cause = Objects.requireNonNullElse(cause, fault);
            reply = describe(fault);
        }
        return reply.out.toByteArray();
    }

    private int execute(String sql) throws SQLException {
        try (Statement statement = db.createStatement()) {
            return statement.executeUpdate(sql);
        }
    }

    private Reply query(String sql) throws SQLException {
        // PostgreSQL's driver keeps the plan of a prepared statement that comes again.
        try (var statement = db.prepareStatement(sql)) {
            boolean hasRows = statement.execute();
            if (isSqlite) {
                return rows(statement.getResultSet());
            }
            Reply last = new Reply(RETURNED);
            while (hasRows || statement.getUpdateCount() != -1) {
                if (hasRows) {
                    last = rows(statement.getResultSet());
                }
                hasRows = statement.getMoreResults();
            }
            return last;
        }
    }

    private static Reply rows(ResultSet rows) throws SQLException {
        Reply reply = new Reply(RETURNED);
        while (rows.next()) {
            int columns = rows.getMetaData().getColumnCount();
            reply.number(columns);
            for (int column = 1; column <= columns; column++) {
                reply.text(rows.getString(column));
            }
        }
        return reply;
    }

    private Reply apply(Service.Call call) throws SQLException {
        try {
            return new Reply(RETURNED).bytes(Objects.requireNonNullElse(function.apply(lent, call), new byte[0]));
        } catch (Service.Pause paused) {
            // The verdicts know that one is missing, so this result is dropped.
            return new Reply(RETURNED).bytes(new byte[0]);
        } catch (Exception | AssertionError | StackOverflowError | OutOfMemoryError thrown) {
            // A caller's data can cause each of these, such as by the size of an array.
            log(call.transaction().order(), thrown);
            cause = thrown;
            return describe(thrown);
        } finally {
            call.end();
            // An unfinished query would keep SQLite from undoing or committing.
            while (!statements.isEmpty()) {
                statements.remove(statements.size() - 1).close();
            }
        }
    }

    private void log(long order, Throwable thrown) {
        if (loggedOrder != order && !(thrown instanceof InterruptedException)) {
            loggedOrder = order;
            String text = "the function failed for transaction " + order;
            System.getLogger("ordain").log(System.Logger.Level.WARNING, text, thrown);
        }
    }

    /** An exception's text, and the errors of the database or the system in its chain. */
    private Reply describe(Throwable thrown) {
        Reply reply = new Reply(THREW).text(thrown.toString());
        Throwable link = thrown;
        for (int depth = 0; link != null && depth < CAUSES_MAX; depth++) {
            if (link instanceof SQLException fault && isSqlite) {
                reply.number(SQLITE).number(fault.getErrorCode()).text(fault.getMessage());
            } else if (link instanceof SQLException fault) {
                reply.number(SQL).text(fault.getSQLState()).text(routineOf(fault));
            } else if (link instanceof InterruptedException || link instanceof InterruptedIOException) {
                reply.number(FATAL);
            } else if (link instanceof IOException) {
                reply.number(SYSTEM).text(link.getMessage());
            }
            link = link.getCause();
        }
        return reply;
    }

    /** Where PostgreSQL has raised an error. Reflection keeps this library free of that driver. */
    private static String routineOf(SQLException fault) {
        // The exception of a batch repeats the state of the server's, which is its cause.
        boolean isOfBatch = fault instanceof java.sql.BatchUpdateException && fault.getCause() != null;
        Throwable source = isOfBatch ? fault.getCause() : fault;
        try {
            Object message = source.getClass().getMethod("getServerErrorMessage").invoke(source);
            return message == null ? "" : (String) message.getClass().getMethod("getRoutine").invoke(message);
        } catch (ReflectiveOperationException otherDriver) {
            return "";
        }
    }
}
