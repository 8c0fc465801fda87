package ordain;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;

/**
 * Registers participants, whose transactions the servers then keep until they are acknowledged. Each call blocks until it
 * is in force, and is safe to repeat after an error. Thread-safe.
 */
public final class Registry implements AutoCloseable {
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
        for (ByteBuffer reply = run(Native.LIST, 0, 0); reply.hasRemaining(); ) {
            all.add(Codec.backlog(reply));
        }
        return List.copyOf(all);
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
