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
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;

/** Runs a replica of a service on a JDBC connection. docs/develop/services.md is the guide. */
public final class Service {
    private Service() {}

    /** Applies one transaction. It must depend on nothing but the database and the call, and must not commit. */
    @FunctionalInterface
    public interface Function {
        /**
         * Returns up to 1,024 bytes; null stands for none. If it throws, its effects are undone and its caller gets
         * {@link ErrorCode#FAILED}. A replica whose database fails, or that differs from its peers, stops.
         * Its statements are closed when it ends.
         */
        byte[] apply(Connection db, Call call) throws Exception;
    }

    /** The transaction that the function is to apply, and the verdicts of its participants. */
    public static final class Call {
        private static final int GIVE = 0;
        private static final int READ = 1;

        private final Transaction transaction;
        /** The address of the native verdicts while the function runs, and then 0. */
        private long verdicts;

        Call(Transaction transaction, long verdicts) {
            this.transaction = transaction;
            this.verdicts = verdicts;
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
            ask(ByteBuffer.allocate(8 + given.length).putInt(GIVE).putInt(given.length).put(given));
        }

        /**
         * Another participant's verdict. If it has yet to come, the function is undone, and runs again then. Throws
         * {@link ErrorCode#FAILED} if that participant has failed without one. To wait for a participant that the
         * transaction names after this one, give a verdict first.
         */
        public byte[] verdictOf(long participant) {
            ByteBuffer verdict = ask(ByteBuffer.allocate(8).putInt(READ).putInt(Codec.participant(participant)));
            if (!verdict.hasRemaining()) {
                throw new Pause();
            }
            return Codec.bytes(verdict);
        }

        private synchronized ByteBuffer ask(ByteBuffer input) {
            if (verdicts == 0) {
                throw OrdainException.argument("this call has ended; use its verdicts only within the function");
            }
            return Codec.result(ByteBuffer.wrap(Native.verdict(verdicts, input.array(), input.position())));
        }

        synchronized void end() {
            verdicts = 0;
        }
    }

    /** Ends the function until a verdict has come. A handler of all exceptions does not catch it. */
    private static final class Pause extends Error {
        private static final long serialVersionUID = 1;

        Pause() {
            super(null, null, false, false);
        }
    }

    /** The optional arguments of {@code serve}. Immutable. */
    public static final class Options {
        /** -1 stands for the default. */
        private final long keepResultsNs;
        private final int[] together;
        private final long togetherSinceNs;
        private final long trustThrough;

        /** The defaults. */
        public Options() {
            this(-1, new int[0], 0, 0);
        }

        private Options(long keepResultsNs, int[] together, long togetherSinceNs, long trustThrough) {
            this.keepResultsNs = keepResultsNs;
            this.together = together;
            this.togetherSinceNs = togetherSinceNs;
            this.trustThrough = trustThrough;
        }

        /** How long results are stored. The default is seven days. */
        public Options withKeepResults(Duration keepResults) {
            return new Options(Codec.nanos("keepResults", keepResults), together, togetherSinceNs, trustThrough);
        }

        /** Shards, this one among them, at which a call succeeds at all or at none. All need the same list. */
        public Options withTogether(long... shards) {
            int[] ids = Arrays.stream(shards).mapToInt(Codec::participant).toArray();
            return new Options(keepResultsNs, ids, togetherSinceNs, trustThrough);
        }

        /** For shards that have applied calls before: the timestamp from which they commit together. */
        public Options withTogetherSinceNs(long timestamp) {
            OrdainException.within("togetherSinceNs", timestamp, 0, Long.MAX_VALUE);
            return new Options(keepResultsNs, together, timestamp, trustThrough);
        }

        /** An order number up to which this replica's results are not compared with its peers'. */
        public Options withTrustThrough(long order) {
            OrdainException.within("trustThrough", order, 0, Long.MAX_VALUE);
            return new Options(keepResultsNs, together, togetherSinceNs, order);
        }

        private ByteBuffer encode() {
            ByteBuffer out = ByteBuffer.allocate(28 + 4 * together.length);
            out.putLong(keepResultsNs).putLong(togetherSinceNs).putLong(trustThrough).putInt(together.length);
            for (int id : together) {
                out.putInt(id);
            }
            return out.flip();
        }
    }

    /** Runs a replica with the default {@link Options}. */
    public static void serve(Config config, long participant, String replica, Connection db, Function function) {
        serve(config, participant, replica, db, function, new Options());
    }

    /** Runs a replica that stores its results for {@code keepResults}. */
    public static void serve(
            Config config, long participant, String replica, Connection db, Function function, Duration keepResults) {
        serve(config, participant, replica, db, function, new Options().withKeepResults(keepResults));
    }

    /**
     * Runs one replica of a participant until this thread is interrupted, or an exception says why it cannot go on. It
     * turns the connection's autocommit off. {@code replica} is this replica's name.
     */
    public static void serve(
            Config config, long participant, String replica, Connection db, Function function, Options options) {
        Host host = new Host(db, function);
        ByteBuffer name = Codec.text(Objects.requireNonNull(replica, "replica")).flip();
        ByteBuffer rest = Objects.requireNonNull(options, "options").encode();
        ByteBuffer input = Codec.config(config, 0, 4 + name.limit() + rest.limit());
        input.putInt(Codec.participant(participant)).put(name).put(rest);
        Native.Library.load();
        try {
            host.open();
            Codec.result(ByteBuffer.wrap(Native.replicate(host, input.array(), input.position())));
        } catch (SQLException fault) {
            throw (OrdainException) new OrdainException(ErrorCode.STORE, fault.toString(), false, false).initCause(fault);
        } catch (OrdainException stopped) {
            if (host.cause() instanceof InterruptedException) {
                Thread.currentThread().interrupt();
                return;
            }
            throw stopped.code() == ErrorCode.STORE ? (OrdainException) stopped.initCause(host.cause()) : stopped;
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

    /** Runs a replica's statements and its function for the native library, whose {@code serve.rs} has the layout. */
    static final class Host {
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
        private final Function function;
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

        Host(Connection db, Function function) {
            this.db = Objects.requireNonNull(db, "db");
            this.function = Objects.requireNonNull(function, "function");
            Class<?>[] kinds = {Connection.class};
            lent = (Connection) Proxy.newProxyInstance(
                    Host.class.getClassLoader(), kinds, (it, m, args) -> lend(m, args));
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
                    case APPLY -> reply = apply(new Call(Codec.batch(input).transactions().get(0), input.getLong()));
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

        private Reply apply(Call call) throws SQLException {
            try {
                return new Reply(RETURNED).bytes(Objects.requireNonNullElse(function.apply(lent, call), new byte[0]));
            } catch (Pause paused) {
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
}
