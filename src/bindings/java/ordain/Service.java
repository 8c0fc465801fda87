package ordain;

import java.nio.ByteBuffer;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Arrays;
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
    static final class Pause extends Error {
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
}
