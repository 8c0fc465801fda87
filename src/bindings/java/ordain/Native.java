package ordain;

import java.nio.ByteBuffer;

/** Calls the Rust client. */
final class Native {
    static final int OPEN_CLIENT = 1;
    static final int OPEN_CLIENT_IN_ORDER = 30;
    static final int OPEN_SUBSCRIPTION = 2;
    static final int OPEN_READER = 3;
    static final int TURN = 4;
    static final int RETRY_TOKEN = 5;
    static final int NEXT_BATCH = 6;
    static final int ACK = 7;
    static final int QUERY_TX = 8;
    static final int QUERY_PARTICIPANT = 9;
    static final int QUERY_ORDER = 10;
    static final int OPEN_REGISTRY = 11;
    static final int CLOSE = 12;
    static final int STATE = 13;
    static final int SILENCE_LIMIT = 14;
    static final int ADD = 15;
    static final int REMOVE = 16;
    static final int LIST = 17;
    static final int ADD_CURSOR = 40;
    static final int ACK_CURSOR = 41;
    static final int REMOVE_CURSOR = 42;
    static final int CURSORS = 43;
    static final int PRINCIPAL = 18;
    static final int BOOKMARK_AT = 19;
    static final int BOOKMARK_BEFORE = 44;

    private Native() {}

    /** Runs an operation that needs no object. */
    static ByteBuffer run(int operation, ByteBuffer input) {
        Library.load();
        return run(0, operation, input);
    }

    /** Runs an operation on what has been put into {@code input}, and returns its result. */
    static ByteBuffer run(long handle, int operation, ByteBuffer input) {
        return Codec.result(ByteBuffer.wrap(invoke(handle, operation, input.array(), input.position())));
    }

    static void warn(String text) {
        try {
            Runtime.getRuntime().removeShutdownHook(Thread.currentThread());
        } catch (IllegalStateException exiting) {
            // Logging has its own shutdown hook, which may have run already.
            System.err.println("ordain: warning: " + text);
            return;
        }
        System.getLogger("ordain").log(System.Logger.Level.WARNING, text);
    }

    /** An older library lacks this function, so it cannot misread the input. */
    static native byte[] invoke(long handle, int operation, byte[] input, int length);

    static native void wake(int waker);

    static native void free(long handle);
}
