package ordain;

import java.io.Serializable;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/**
 * Registers participants, whose transactions the servers then keep until they are acknowledged. Each call blocks until
 * it is in force, and is safe to repeat after an error. Thread-safe.
 */
public final class Registry implements AutoCloseable {
    /** In the place of a cursor's participant. */
    public static final long WHOLE_ORDER = -1;

    /**
     * The position of one replica. A backlog is kept for its slowest cursor.
     *
     * @param participant its participant, or {@link #WHOLE_ORDER}
     * @param name up to 32 ASCII letters, digits, dots, underscores and hyphens; empty for the one that {@code add}
     *         makes
     * @param dropAfter how long it may stand still before a full backlog drops it; zero: for ever
     * @param backlog what is kept for it; a participant's cursors share the quota
     */
    public record Cursor(long participant, String name, Duration dropAfter, Backlog backlog) implements Serializable {}

    private final Handle handle;

    private Registry(Handle handle) {
        this.handle = handle;
    }

    /** Makes a registry. It does not wait for a server. */
    public static Registry open(Config config) {
        return open(config, 0);
    }

    /** The same, for only this instance of the order. */
    public static Registry open(Config config, long instance) {
        return new Registry(new Handle(Native.run(Native.OPEN_REGISTRY, Codec.config(config, instance, 0)).getLong()));
    }

    /** Registers a participant with the default quota. One that is registered keeps its own. */
    public Backlog add(long participant) {
        return Codec.backlog(run(Native.ADD, participant, -1));
    }

    /** Registers a participant, or changes its quota, in bytes. */
    public Backlog add(long participant, long quota) {
        return Codec.backlog(run(Native.ADD, participant, OrdainException.within("quota", quota, 0, Long.MAX_VALUE)));
    }

    /** Lets the servers drop a participant's transactions up to and including {@code seq}. */
    public Backlog ack(long participant, long seq) {
        return Codec.backlog(run(Native.ACK, participant, OrdainException.within("seq", seq, 0, Long.MAX_VALUE)));
    }

    /** Ends a registration, and drops the backlog. */
    public void remove(long participant) {
        run(Native.REMOVE, participant, 0);
    }

    /** The registered participants that this key may read, by ascending id. */
    public List<Backlog> list() {
        List<Backlog> all = new ArrayList<>();
        for (ByteBuffer reply = run(Native.LIST, 0, 0); reply.hasRemaining();) {
            all.add(Codec.backlog(reply));
        }
        return List.copyOf(all);
    }

    /** Adds a cursor at its participant's slowest, unless it exists. It needs no {@code add}. */
    public Cursor addCursor(long participant, String name) {
        return addCursor(participant, name, null, null, null);
    }

    /** The same, with the number after which a new cursor starts, the quota, and its rule. Each may be null. */
    public Cursor addCursor(long participant, String name, Long after, Long quota, Duration dropAfter) {
        ByteBuffer input =
                Codec.cursor(participant, name).putLong(number("after", after)).putLong(number("quota", quota));
        input.putLong(dropAfter == null ? -1 : Codec.nanos("dropAfter", dropAfter));
        return Codec.cursor(handle.run(Native.ADD_CURSOR, input));
    }

    /** Moves a cursor forward to {@code seq}. */
    public Cursor ackCursor(long participant, String name, long seq) {
        return Codec.cursor(handle.run(Native.ACK_CURSOR, Codec.cursor(participant, name).putLong(number("seq", seq))));
    }

    /** Removes a cursor, and frees what only it needs. */
    public void removeCursor(long participant, String name) {
        handle.run(Native.REMOVE_CURSOR, Codec.cursor(participant, name));
    }

    /** All cursors that this key may read, by participant and name. */
    public List<Cursor> cursors() {
        List<Cursor> all = new ArrayList<>();
        for (ByteBuffer reply = run(Native.CURSORS, 0, 0); reply.hasRemaining();) {
            all.add(Codec.cursor(reply));
        }
        return List.copyOf(all);
    }

    private static long number(String name, Long value) {
        return value == null ? -1 : OrdainException.within(name, value, 0, Long.MAX_VALUE);
    }

    private ByteBuffer run(int operation, long participant, long number) {
        return handle.run(operation, ByteBuffer.allocate(12).putInt(Codec.participant(participant)).putLong(number));
    }

    /** Calls that wait fail with {@link ErrorCode#CLOSED}. */
    @Override
    public void close() {
        handle.close(0);
    }
}
