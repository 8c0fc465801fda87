package ordain;

import java.io.FileNotFoundException;
import java.io.InterruptedIOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.SocketException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.FileSystemException;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;

/** Runs a replica of a service on a JDBC connection. docs/develop/services.md is the guide. */
public final class Service {
    private static final int EXECUTE = 1;
    private static final int QUERY = 2;
    private static final int FINISH = 3;
    private static final int APPLY = 4;
    /** How deep the causes of an exception are searched. */
    private static final int CAUSES_MAX = 100;
    /** Not every IOException, since parsers throw that for bad data. */
    private static final List<Class<?>> OF_SYSTEM = List.of(FileSystemException.class, FileNotFoundException.class,
            SocketException.class, InterruptedIOException.class, InterruptedException.class);

    private final Connection db;
    private final Function function;
    /** The connection as the function sees it, and the statements that this run of it has made. */
    private final Connection lent;
    private final List<Statement> statements = new ArrayList<>();
    private boolean isSqlite;
    private Throwable cause;
    private long logged;

    /** Applies one transaction. It must depend on nothing but the database and the call, and must not commit. */
    @FunctionalInterface
    public interface Function {
        /**
         * Returns up to 1,024 bytes; null stands for none. If it throws, its effects are undone and its caller gets
         * {@link ErrorCode#FAILED}. A fault of the database itself stops the replica.
         * Its statements are closed when it ends.
         */
        byte[] apply(Connection db, Call call) throws Exception;
    }

    /** The transaction that the function is to apply, and the verdicts of its participants. */
    public static final class Call {
        private final Transaction transaction;
        private final ByteBuffer verdicts;
        private byte[] verdict;
        private long lacks = -1;

        private Call(ByteBuffer input) {
            transaction = Codec.batch(input).transactions().get(0);
            verdicts = input;
        }

        /** The transaction. Use its timestamp in place of a clock. */
        public Transaction transaction() {
            return transaction;
        }

        /** The transaction's data. */
        public byte[] data() {
            return transaction.data();
        }

        /** Tells the other participants what this one has decided. Without this call, its verdict is its result. */
        public void giveVerdict(byte[] given) {
            if (verdict != null && !Arrays.equals(verdict, given)) {
                throw OrdainException.argument("a transaction has only one verdict at each participant");
            }
            if (lacks < 0) {
                verdict = given.clone();
            }
        }

        /**
         * Another participant's verdict. If it has yet to come, the function is undone, and runs again then. Throws
         * {@link ErrorCode#FAILED} if that participant has failed without one. To wait for a participant that the
         * transaction names after this one, give a verdict first.
         */
        public byte[] verdictOf(long participant) {
            int wanted = Codec.participant(participant);
            for (ByteBuffer left = verdicts.duplicate(); left.hasRemaining(); ) {
                boolean isWanted = left.getInt() == wanted;
                boolean hasFailed = left.getInt() == 0;
                byte[] bytes = Codec.bytes(left);
                if (isWanted && hasFailed) {
                    String text = "participant " + participant + " failed: " + new String(bytes, StandardCharsets.UTF_8);
                    throw new OrdainException(ErrorCode.FAILED, text, true, false);
                } else if (isWanted) {
                    return bytes;
                }
            }
            lacks = lacks < 0 ? participant : lacks;
            throw new Pause();
        }
    }

    /** Ends the function until a verdict has come. A handler of all exceptions does not catch it. */
    private static final class Pause extends Error {
        private static final long serialVersionUID = 1;

        Pause() {
            super(null, null, false, false);
        }
    }

    private Service(Connection db, Function function) {
        this.db = Objects.requireNonNull(db, "db");
        this.function = Objects.requireNonNull(function, "function");
        Class<?>[] kinds = {Connection.class};
        lent = (Connection) Proxy.newProxyInstance(Service.class.getClassLoader(), kinds, (it, m, args) -> lend(m, args));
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

    /** The same as the other {@code serve}, with results stored for seven days. */
    public static void serve(Config config, long participant, String replica, Connection db, Function function) {
        serve(config, participant, replica, db, function, Duration.ofDays(7));
    }

    /**
     * Runs one replica of a participant until this thread is interrupted, or an exception says why it cannot go on. It
     * turns the connection's autocommit off. {@code replica} is the name of this replica's cursor.
     */
    public static void serve(
            Config config, long participant, String replica, Connection db, Function function, Duration keepResults) {
        Service service = new Service(db, function);
        ByteBuffer name = Codec.text(Objects.requireNonNull(replica, "replica")).flip();
        ByteBuffer input = Codec.config(config, 0, 12 + name.limit()).putInt(Codec.participant(participant));
        input.put(name).putLong(Codec.nanos("keepResults", keepResults));
        Native.Library.load();
        try {
            db.setAutoCommit(false);
            service.isSqlite = db.getMetaData().getDatabaseProductName().equals("SQLite");
            Codec.result(ByteBuffer.wrap(Native.serve(service, input.array(), input.position())));
        } catch (SQLException fault) {
            throw (OrdainException) new OrdainException(ErrorCode.STORE, fault.toString(), false, false).initCause(fault);
        } catch (OrdainException stopped) {
            if (service.cause instanceof InterruptedException) {
                Thread.currentThread().interrupt();
                return;
            }
            throw stopped.code() == ErrorCode.STORE ? (OrdainException) stopped.initCause(service.cause) : stopped;
        } catch (Error fatal) {
            // The native side could call nothing more, and whoever has the connection next might commit.
            try {
                db.rollback();
            } catch (SQLException fault) {
                fatal.addSuppressed(fault);
            }
            throw fatal;
        }
    }

    /** The native library calls it. Its {@code serve.rs} has the layout. */
    private byte[] step(byte[] bytes) {
        ByteBuffer input = Codec.result(ByteBuffer.wrap(bytes));
        try {
            return switch (input.getInt()) {
                case EXECUTE -> execute(Codec.text(input));
                case QUERY -> query(Codec.text(input));
                case FINISH -> finish(input.getInt() == 1);
                case APPLY -> apply(new Call(input));
                default -> {
                    cause = null;
                    yield reply(0, Thread.currentThread().isInterrupted() ? 0 : 1);
                }
            };
        } catch (SQLException | RuntimeException fault) {
            cause = cause == null ? fault : cause;
            return reply(1, fault.toString());
        }
    }

    private byte[] execute(String sql) throws SQLException {
        try (Statement statement = db.createStatement()) {
            return reply(0, statement.executeUpdate(sql));
        }
    }

    private byte[] query(String sql) throws SQLException {
        try (Statement statement = db.createStatement(); ResultSet rows = statement.executeQuery(sql)) {
            return rows.next() ? reply(0, 1, rows.getString(1)) : reply(0, 0);
        }
    }

    private byte[] finish(boolean commits) throws SQLException {
        if (commits) {
            db.commit();
        } else {
            db.rollback();
        }
        return reply(0);
    }

    private byte[] apply(Call call) throws SQLException {
        Object[] end = {};
        try {
            end = new Object[] {0, Objects.requireNonNullElse(function.apply(lent, call), new byte[0])};
        } catch (Pause paused) {
            // The call says for whom.
        } catch (Exception | AssertionError | StackOverflowError thrown) {
            if (logged != call.transaction.order() && !(thrown instanceof InterruptedException)) {
                logged = call.transaction.order();
                String text = "the function failed for transaction " + logged;
                System.getLogger("ordain").log(System.Logger.Level.WARNING, text, thrown);
            }
            cause = thrown;
            end = failure(thrown);
        }
        // An unfinished query would keep SQLite from undoing or committing.
        while (!statements.isEmpty()) {
            statements.remove(statements.size() - 1).close();
        }
        if (call.lacks >= 0) {
            end = new Object[] {1, (int) call.lacks};
        }
        byte[] head = call.verdict == null ? reply(0, 0) : reply(0, 1, call.verdict);
        byte[] tail = reply(end);
        return ByteBuffer.allocate(head.length + tail.length).put(head).put(tail).array();
    }

    /** An exception of the driver or the system counts even if another wraps it. */
    private Object[] failure(Throwable thrown) {
        Throwable link = thrown;
        for (int depth = 0; link != null && depth < CAUSES_MAX; depth++, link = link.getCause()) {
            if (link instanceof SQLException fault) {
                // What has no code is SQLite's driver finding fault with the function.
                int code = isSqlite ? Math.max(fault.getErrorCode(), 1) : 0;
                return new Object[] {3, thrown.toString(), Objects.requireNonNullElse(fault.getSQLState(), ""), code};
            }
            for (Class<?> kind : OF_SYSTEM) {
                if (kind.isInstance(link)) {
                    return new Object[] {3, thrown.toString(), "", 0};
                }
            }
        }
        return new Object[] {2, thrown.toString()};
    }

    /** Encodes numbers, texts and arrays of bytes. */
    private static byte[] reply(Object... fields) {
        var out = new java.io.ByteArrayOutputStream();
        for (Object field : fields) {
            Object value = field instanceof String text ? text.getBytes(StandardCharsets.UTF_8) : field;
            int number = value instanceof byte[] bytes ? bytes.length : (Integer) value;
            out.writeBytes(ByteBuffer.allocate(4).putInt(number).array());
            out.writeBytes(value instanceof byte[] bytes ? bytes : new byte[0]);
        }
        return out.toByteArray();
    }
}
