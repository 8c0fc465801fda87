package ordain;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.SocketTimeoutException;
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
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.UUID;
import ordain.internal.Driver;
import ordain.internal.Scan;

/** Runs a replica of a service on a JDBC connection. docs/develop/services.md is the guide. */
public final class Service {
    private Service() {}

    /** Applies one transaction. It must depend on nothing but the database and the call, and must not commit. */
    @FunctionalInterface
    public interface Function {
        /**
         * Returns up to 64,000 bytes; null stands for none. To say no, it throws {@link DeclinedException}. Any other
         * exception, and any attempt to commit, gives its caller {@link ErrorCode#FAILED}. The message of an exception
         * stays in the replica's log. Either way the call's effects are undone. A replica whose database fails, or that
         * differs from its peers, stops. The function's statements are closed when it ends.
         */
        byte[] apply(Connection db, Call call) throws Exception;
    }

    /** The transaction that the function is to apply, and the verdicts of its participants. */
    public static final class Call {
        private static final int GIVE = 0;
        private static final int READ = 1;

        private final Transaction transaction;
        private final long participant;
        /** The address of the native verdicts while the function runs, and then 0. */
        private long verdicts;
        /** Null for a replica's call. */
        private final ByHand byHand;
        private byte[] given;
        /** The library's last objection to a verdict. It has no user's data, so the caller may read it. */
        private OrdainException refusal;

        Call(Transaction transaction, long participant, long verdicts, ByHand byHand) {
            this.transaction = transaction;
            this.participant = participant;
            this.verdicts = verdicts;
            this.byHand = byHand;
        }

        /**
         * Makes a call by hand, to test a function without a cluster. It has a random id, order number 1, timestamp 0
         * and no sender. It runs at the first of the participants, which by default is participant 1.
         */
        public static Call of(byte[] data, long... participants) {
            Objects.requireNonNull(data, "data");
            long[] ids = participants.length == 0 ? new long[] {1} : participants;
            List<Part> parts = Arrays.stream(ids).mapToObj(id -> new Part(id, 1, List.of())).toList();
            return of(new Transaction(UUID.randomUUID(), 1, 0, 1, 0, data, parts));
        }

        /** The same for a transaction whose fields the test chooses. */
        public static Call of(Transaction transaction) {
            if (transaction.parts().isEmpty()) {
                throw OrdainException.argument("a call needs at least one participant");
            }
            return new Call(transaction, transaction.parts().get(0).id(), 0, new ByHand(Map.of()));
        }

        /** A copy of a call made by hand, which runs at this one of its participants. */
        public Call at(long participant) {
            return new Call(transaction, participant, 0, madeByHand());
        }

        /** A copy of a call made by hand, which has an earlier participant's verdict. */
        public Call withVerdict(long participant, byte[] verdict) {
            return with(participant, new Encoder().number(ByHand.GIVEN).bytes(verdict));
        }

        /** A copy of a call made by hand, in which an earlier participant gives no verdict. */
        public Call withoutVerdict(long participant) {
            return with(participant, new Encoder().number(ByHand.ABSENT));
        }

        private Call with(long giver, Encoder verdict) {
            Map<Long, byte[]> received = new HashMap<>(madeByHand().received());
            received.put(giver, verdict.toBytes());
            return new Call(transaction, participant, 0, new ByHand(received));
        }

        private ByHand madeByHand() {
            if (byHand == null) {
                throw OrdainException.argument("only a call from Call.of can be changed");
            }
            return byHand;
        }

        /** What the function has passed to {@link #giveVerdict}. */
        public synchronized Optional<byte[]> givenVerdict() {
            return Optional.ofNullable(given).map(byte[] ::clone);
        }

        /** The transaction. Use its timestamp in place of a clock. */
        public Transaction transaction() {
            return transaction;
        }

        /** The service, or shard, whose function is running. */
        public long participant() {
            return participant;
        }

        /** The transaction's data. */
        public byte[] data() {
            return transaction.data();
        }

        /**
         * Passes up to 8,192 bytes to the shards that the call names after this one. They get it only if the function
         * returns.
         */
        public synchronized void giveVerdict(byte[] verdict) {
            ask(new Encoder().number(GIVE).bytes(verdict));
            given = verdict.clone();
        }

        /**
         * The verdict of a shard that the call names before this one. If it has yet to come, the function is undone,
         * and runs again then. Throws {@link ErrorCode#FAILED} if that shard has not called {@link #giveVerdict}.
         */
        public byte[] verdictOf(long participant) {
            ByteBuffer verdict = ask(new Encoder().number(READ).number(Codec.participant(participant)));
            if (verdict.hasRemaining()) {
                return Codec.bytes(verdict);
            }
            if (byHand != null) {
                throw OrdainException.argument(
                        "the function waits for participant " + participant + "; use withVerdict");
            }
            throw new Pause();
        }

        private synchronized ByteBuffer ask(Encoder encoded) {
            byte[] request = encoded.toBytes();
            if (byHand != null) {
                // The native library keeps nothing of such a call, so it is told the earlier verdict again.
                Encoder input = byHand.encode(participant, transaction.parts());
                if (given != null) {
                    input.number(GIVE).bytes(given);
                }
                return Native.run(ByHand.OPERATION, input.raw(request).toInput());
            }
            if (verdicts == 0) {
                throw OrdainException.argument("this call has ended; use its verdicts only within the function");
            }
            try {
                return Codec.result(ByteBuffer.wrap(Native.verdict(verdicts, request, request.length)));
            } catch (OrdainException refused) {
                refusal = refused;
                throw refused;
            }
        }

        synchronized void end() {
            verdicts = 0;
        }
    }

    /** The encoded verdicts that a call made by hand has received. */
    private record ByHand(Map<Long, byte[]> received) {
        static final int OPERATION = 73;
        static final int GIVEN = 0;
        static final int ABSENT = 1;

        Encoder encode(long own, List<Part> parts) {
            Encoder out = new Encoder().number(Codec.participant(own)).number(parts.size());
            for (Part part : parts) {
                out.number(Codec.participant(part.id()));
            }
            out.number(received.size());
            for (var other : received.entrySet()) {
                out.number(Codec.participant(other.getKey())).raw(other.getValue());
            }
            return out;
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
        /** -1 stands for none. */
        private final long voteTimeoutNs;
        private final long trustThrough;
        private final boolean speculate;
        private final String behind;
        private final List<String> localTables;

        /** The defaults. */
        public Options() {
            this(-1, new int[0], -1, 0, true, null, List.of());
        }

        private Options(long keepResultsNs, int[] together, long voteTimeoutNs, long trustThrough, boolean speculate,
                String behind, List<String> localTables) {
            this.keepResultsNs = keepResultsNs;
            this.together = together;
            this.voteTimeoutNs = voteTimeoutNs;
            this.trustThrough = trustThrough;
            this.speculate = speculate;
            this.behind = behind;
            this.localTables = localTables;
        }

        /** How long results are stored. The default is seven days. Ids are stored for good. */
        public Options withKeepResults(Duration keepResults) {
            long nanos = Codec.nanos("keepResults", keepResults);
            return new Options(nanos, together, voteTimeoutNs, trustThrough, speculate, behind, localTables);
        }

        /** An optional guard: shards, this one among them. A call that names any other service is declined. */
        public Options withTogether(long... shards) {
            int[] ids = Arrays.stream(shards).mapToInt(Codec::participant).toArray();
            return new Options(keepResultsNs, ids, voteTimeoutNs, trustThrough, speculate, behind, localTables);
        }

        /**
         * Fails a call that names a shard at which no replica has listened for this long. Nothing is applied then. By
         * default the call waits for that shard, and so do this shard's later calls.
         */
        public Options withVoteTimeout(Duration timeout) {
            long nanos = Codec.nanos("voteTimeout", timeout);
            return new Options(keepResultsNs, together, nanos, trustThrough, speculate, behind, localTables);
        }

        /** An order number up to which this replica's results are not compared. The database keeps it. */
        public Options withTrustThrough(long order) {
            OrdainException.within("trustThrough", order, 0, Long.MAX_VALUE);
            return new Options(keepResultsNs, together, voteTimeoutNs, order, speculate, behind, localTables);
        }

        /**
         * By default a replica runs many calls before the other shards have voted, so the function may see the effects
         * of calls that another shard will decline. Such a run never counts, but it must end. With false, the replica
         * waits for the decision on each call to several shards, which is much slower.
         */
        public Options withSpeculate(boolean isOn) {
            return new Options(keepResultsNs, together, voteTimeoutNs, trustThrough, isOn, behind, localTables);
        }

        /**
         * Applies only what the standby of this name has stored, so that the database survives a failover to that
         * standby. Remove the option after the failover. The default is null, for none.
         */
        public Options withBehind(String standby) {
            return new Options(keepResultsNs, together, voteTimeoutNs, trustThrough, speculate, standby, localTables);
        }

        /**
         * Names the tables that replicas do not compare, such as an outbox from which another program deletes rows. The
         * function's results must not depend on them.
         */
        public Options withLocalTables(String... names) {
            return new Options(keepResultsNs, together, voteTimeoutNs, trustThrough, speculate, behind, List.of(names));
        }

        private ByteBuffer encode() {
            ByteBuffer standby = Codec.optionalText(behind).flip();
            List<ByteBuffer> names = localTables.stream().map(name -> Codec.text(name).flip()).toList();
            int namesSize = names.stream().mapToInt(ByteBuffer::limit).sum();
            ByteBuffer out = ByteBuffer.allocate(36 + standby.limit() + 4 * together.length + namesSize);
            out.putLong(keepResultsNs).putLong(voteTimeoutNs).putLong(trustThrough);
            out.putInt(speculate ? 1 : 0).put(standby).putInt(together.length);
            for (int id : together) {
                out.putInt(id);
            }
            out.putInt(names.size());
            names.forEach(out::put);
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
     * turns the connection's autocommit off. {@code replica} is this replica's name. A call that names several services
     * succeeds at all of them or at none.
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
            OrdainException stopped = new OrdainException(ErrorCode.STORE, fault.toString(), false, false);
            stopped.initCause(fault);
            throw stopped;
        } catch (OrdainException stopped) {
            if (host.cause() instanceof InterruptedException) {
                Thread.currentThread().interrupt();
                return;
            }
            if (stopped.code() == ErrorCode.STORE) {
                stopped.initCause(host.cause());
            }
            throw stopped;
        } catch (Error fatal) {
            // The native side could call nothing more, and whoever has the connection next might commit.
            try {
                db.rollback();
            } catch (SQLException fault) {
                fatal.addSuppressed(fault);
            }
            throw fatal;
        } finally {
            host.close();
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
        private static final int STATEMENTS = 7;
        private static final int FORGET_SCHEMA = 8;
        private static final int SCAN = 9;
        private static final int SCAN_MORE = 10;
        // The operations that the drivers' hooks need.
        private static final int ENDS_TRANSACTION = 74;
        private static final int DRAW = 75;
        // How a reply begins.
        private static final int RETURNED = 0;
        private static final int THREW = 1;
        // The kinds of causes.
        private static final int SQL = 1;
        private static final int SQLITE = 2;
        private static final int SYSTEM = 3;
        private static final int FATAL = 4;
        private static final int DECLINED = 5;
        /** How deep the causes of an exception are searched. */
        private static final int CAUSES_MAX = 100;

        /** The program's connection, and from {@link #open} on the driver's own behind it. */
        private Connection db;
        private final Function function;
        /** The connection as the function sees it, and the statements that this run of it has made. */
        private final Connection lent;
        private final List<Statement> statements = new ArrayList<>();
        private boolean isSqlite;
        private Driver driver;
        private Scan scan;
        private Throwable cause;
        private long loggedOrder;

        Host(Connection db, Function function) {
            this.db = Objects.requireNonNull(db, "db");
            this.function = Objects.requireNonNull(function, "function");
            Class<?>[] kinds = {Connection.class};
            lent = (Connection) Proxy.newProxyInstance(
                    Host.class.getClassLoader(), kinds, (proxy, method, args) -> lend(method, args));
        }

        void open() throws SQLException {
            db.setAutoCommit(false);
            driver = Driver.of(
                    db, text -> Native.run(ENDS_TRANSACTION, new Encoder().text(text).toInput()).getInt() == 1);
            db = driver.connection();
            isSqlite = db.getMetaData().getDatabaseProductName().equals("SQLite");
        }

        void close() {
            if (driver != null) {
                driver.close();
            }
        }

        /** The latest exception, which may be why the replica has stopped. */
        Throwable cause() {
            return cause;
        }

        private Object lend(Method method, Object[] args) throws Throwable {
            String name = method.getName();
            // A rollback with an argument only goes back to a savepoint of the function.
            boolean endsTransaction = args == null && List.of("commit", "rollback", "close").contains(name);
            if (endsTransaction || (name.equals("setAutoCommit") && args[0].equals(true))) {
                throw driver.refuseCommit();
            }
            // The driver may say otherwise during a run.
            if (name.endsWith("AutoCommit")) {
                return false;
            }
            try {
                Object returned = method.invoke(db, args);
                if (returned instanceof Statement statement) {
                    statements.add(statement);
                    return driver.watch(statement, args);
                }
                return returned;
            } catch (InvocationTargetException thrown) {
                throw thrown.getCause();
            }
        }

        /** The native library calls it. */
        private byte[] step(byte[] bytes) {
            ByteBuffer input = Codec.result(ByteBuffer.wrap(bytes));
            try {
                return takeStep(input).toBytes();
            } catch (SQLException | RuntimeException fault) {
                // If the function has thrown before, this is only a consequence.
                if (cause == null) {
                    cause = fault;
                }
                return threw(describe(fault)).toBytes();
            }
        }

        private Encoder takeStep(ByteBuffer input) throws SQLException {
            switch (input.getInt()) {
                case EXECUTE:
                    return returned().number(execute(Codec.text(input)));
                case QUERY:
                    return query(Codec.text(input));
                case COMMIT:
                    db.commit();
                    return returned();
                case ROLLBACK:
                    db.rollback();
                    return returned();
                case APPLY:
                    Transaction transaction = Codec.batch(input).transactions().get(0);
                    long participant = Integer.toUnsignedLong(input.getInt());
                    long verdicts = input.getLong();
                    boolean logsFailure = input.getInt() == 1;
                    return apply(new Call(transaction, participant, verdicts, null), logsFailure);
                case GOES_ON:
                    cause = null;
                    return returned().number(Thread.currentThread().isInterrupted() ? 0 : 1);
                case STATEMENTS:
                    return statementsOfLastRun();
                case FORGET_SCHEMA:
                    driver.forgetSchema();
                    return returned();
                case SCAN:
                    scan = new Scan(db, Codec.text(input));
                    return returned().raw(scan.nextPiece());
                case SCAN_MORE:
                    return returned().raw(scan.nextPiece());
                default:
                    throw new LinkageError("the jar and its native library do not match");
            }
        }

        private Encoder statementsOfLastRun() throws SQLException {
            Encoder reply = returned();
            reply.number(driver.hasSeenAll() ? 1 : 0);
            reply.number(driver.isTransactionSound() ? 1 : 0);
            reply.number(driver.errors().size());
            driver.errors().forEach(error -> reply.bytes(describe(error).toBytes()));
            List<String> texts = driver.texts();
            reply.number(texts.size());
            texts.forEach(reply::text);
            return reply;
        }

        private int execute(String sql) throws SQLException {
            try (Statement statement = db.createStatement()) {
                return statement.executeUpdate(sql);
            }
        }

        private Encoder query(String sql) throws SQLException {
            // PostgreSQL's driver keeps the plan of a prepared statement that comes again.
            try (var statement = db.prepareStatement(sql)) {
                statement.setFetchSize(0);
                boolean hasRows = statement.execute();
                if (isSqlite) {
                    return returned().rows(statement.getResultSet());
                }
                Encoder last = returned();
                while (hasRows || statement.getUpdateCount() != -1) {
                    if (hasRows) {
                        last = returned().rows(statement.getResultSet());
                    }
                    hasRows = statement.getMoreResults();
                }
                return last;
            }
        }

        private static Encoder returned() {
            return new Encoder().number(RETURNED);
        }

        private static Encoder threw(Encoder exception) {
            return new Encoder().number(THREW).raw(exception.toBytes());
        }

        /** The clock and dice of one run of the function. */
        private static final class Run implements Driver.Run {
            private final Transaction transaction;
            private long draws;

            Run(Transaction transaction) {
                this.transaction = transaction;
            }

            @Override
            public long tsNs() {
                return transaction.tsNs();
            }

            @Override
            public byte[] draw(int count) {
                UUID tx = transaction.tx();
                Encoder input = new Encoder().longNumber(tx.getMostSignificantBits());
                input.longNumber(tx.getLeastSignificantBits()).longNumber(tsNs()).longNumber(draws++).number(count);
                return Codec.bytes(Native.run(DRAW, input.toInput()));
            }
        }

        private Encoder apply(Call call, boolean logsFailure) throws SQLException {
            byte[] result = null;
            Throwable thrown = null;
            driver.beginRun(new Run(call.transaction()));
            try {
                result = function.apply(lent, call);
            } catch (Pause paused) {
                // The verdicts know that one is missing, so the result is dropped.
            } catch (Throwable any) {
                // A caller's data can also cause an `Error`, such as by the size of an array.
                thrown = any;
            } finally {
                call.end();
                driver.endRun();
                // An unfinished query would keep SQLite from undoing or committing.
                while (!statements.isEmpty()) {
                    Statement newest = statements.remove(statements.size() - 1);
                    newest.close();
                }
            }
            if (driver.refusal() != null && !(thrown instanceof InterruptedException)) {
                thrown = driver.refusal();
            }
            if (thrown == null) {
                return returned().bytes(Objects.requireNonNullElse(result, new byte[0]));
            }
            cause = thrown;
            if (thrown instanceof DeclinedException) {
                return threw(describe(thrown).number(DECLINED).text(thrown.getMessage()));
            }
            if (logsFailure) {
                log(call.transaction().order(), thrown);
            }
            boolean isRefusal = thrown == driver.refusal() || thrown == call.refusal;
            return threw(isRefusal ? new Encoder().text("").text(thrown.getMessage()) : describe(thrown));
        }

        private void log(long order, Throwable thrown) throws SQLException {
            if (loggedOrder != order && !(thrown instanceof InterruptedException) && !db.isClosed()) {
                loggedOrder = order;
                String text = "the function failed for transaction " + order;
                System.getLogger("ordain").log(System.Logger.Level.WARNING, text, thrown);
            }
        }

        /** An exception's class and text, and the errors of the database or the system in its chain. */
        private Encoder describe(Throwable thrown) {
            Encoder reply = new Encoder().text(thrown.getClass().getName()).text(thrown.toString());
            Throwable link = thrown;
            for (int depth = 0; link != null && depth < CAUSES_MAX; depth++) {
                if (link instanceof SQLException fault && isSqlite) {
                    reply.number(SQLITE).number(extendedCodeOf(fault)).text(fault.getMessage());
                } else if (link instanceof SQLException fault) {
                    reply.number(SQL).text(fault.getSQLState()).text(routineOf(fault));
                } else if (isInterruption(link)) {
                    reply.number(FATAL);
                } else if (link instanceof FileSystemException fault) {
                    // Its message may be just a file's name, which a caller may have chosen.
                    reply.number(SYSTEM).text(fault.getReason());
                } else if (link instanceof IOException) {
                    reply.number(SYSTEM).text(link.getMessage());
                }
                link = link.getCause();
            }
            return reply;
        }

        private static boolean isInterruption(Throwable thrown) {
            return thrown instanceof InterruptedException
                    || (thrown instanceof InterruptedIOException && !(thrown instanceof SocketTimeoutException));
        }

        private static int extendedCodeOf(SQLException fault) {
            try {
                Object result = fault.getClass().getMethod("getResultCode").invoke(fault);
                int code = result.getClass().getField("code").getInt(result);
                return code > 0 ? code : fault.getErrorCode();
            } catch (ReflectiveOperationException otherException) {
                return fault.getErrorCode();
            }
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

    /**
     * Runs the queries of a fresh read. The native library, whose {@code fresh.rs} has the layout, decides the rest.
     */
    static final class FreshRead {
        // The operations.
        private static final int BEGIN = 70;
        private static final int STEP = 71;
        private static final int ROWS = 72;
        // How a step ends, unless it has slept.
        private static final int DONE = 0;
        private static final int QUERY = 1;

        private FreshRead() {}

        static void await(Handle client, long participant, Connection db, long timeoutNs) throws SQLException {
            Encoder input = new Encoder().number(Codec.participant(participant)).longNumber(timeoutNs);
            // Without autocommit, JDBC does not tell whether the program has work to commit. So nothing is ended here.
            boolean isInTransaction = !db.getAutoCommit();
            input.number(isInTransaction ? 1 : 0).text(db.getMetaData().getDatabaseProductName());
            long wait = client.run(BEGIN, input.toInput()).getLong();
            try {
                takeSteps(wait, db);
            } finally {
                Native.free(wait);
            }
        }

        private static void takeSteps(long wait, Connection db) throws SQLException {
            while (!Thread.currentThread().isInterrupted()) {
                ByteBuffer step = Native.run(wait, STEP, ByteBuffer.allocate(0));
                int kind = step.getInt();
                if (kind == DONE) {
                    return;
                }
                if (kind == QUERY) {
                    try (var query = db.prepareStatement(Codec.text(step))) {
                        Native.run(wait, ROWS, new Encoder().rows(query.executeQuery()).toInput());
                    }
                }
            }
            throw OrdainException.interrupted(false);
        }
    }

    /** Writes bytes for the native library whose length is not known in advance. */
    private static final class Encoder {
        private final ByteArrayOutputStream out = new ByteArrayOutputStream();

        Encoder number(int value) {
            return raw(ByteBuffer.allocate(Integer.BYTES).putInt(value).array());
        }

        Encoder longNumber(long value) {
            return raw(ByteBuffer.allocate(Long.BYTES).putLong(value).array());
        }

        Encoder raw(byte[] value) {
            out.writeBytes(value);
            return this;
        }

        Encoder bytes(byte[] value) {
            return number(value.length).raw(value);
        }

        /** Null becomes the empty text. */
        Encoder text(String value) {
            return bytes(Objects.requireNonNullElse(value, "").getBytes(StandardCharsets.UTF_8));
        }

        /** Each row is its number of columns, then their texts. */
        Encoder rows(ResultSet rows) throws SQLException {
            while (rows.next()) {
                int columns = rows.getMetaData().getColumnCount();
                number(columns);
                for (int column = 1; column <= columns; column++) {
                    text(rows.getString(column));
                }
            }
            return this;
        }

        byte[] toBytes() {
            return out.toByteArray();
        }

        /** The input of an operation, which ends at the buffer's position. */
        ByteBuffer toInput() {
            return ByteBuffer.wrap(toBytes()).position(out.size());
        }
    }
}
