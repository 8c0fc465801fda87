package ordain;

import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Locale;

/** Loads the Rust client from the jar, and calls it. */
final class Native {
    static final int OPEN_CLIENT = 1;
    static final int OPEN_SUBSCRIPTION = 2;
    static final int OPEN_READER = 3;
    static final int TURN = 4;
    static final int RETRY_TOKEN = 5;
    static final int NEXT_BATCH = 6;
    static final int ACK = 7;
    static final int QUERY_TX = 8;
    static final int QUERY_PARTICIPANT = 9;
    static final int QUERY_ORDER = 10;

    static {
        String given = System.getProperty("ordain.library");
        if (given != null) {
            System.load(Path.of(given).toAbsolutePath().toString());
        } else {
            loadFromJar();
        }
    }

    private Native() {}

    private static void loadFromJar() {
        String system = System.getProperty("os.name").toLowerCase(Locale.ROOT).replace(" ", "");
        String platform = system + "-" + System.getProperty("os.arch");
        String name = System.mapLibraryName("ordain_jni");
        String fix = "; name a copy of " + name + " with -Dordain.library=FILE";
        try (InputStream library = Native.class.getResourceAsStream("native/" + platform + "/" + name)) {
            if (library == null) {
                throw new UnsatisfiedLinkError("this jar has no native library for " + platform + fix);
            }
            // Only this user can write to the directory, so nobody else can swap the file.
            Path directory = Files.createTempDirectory("ordain");
            Path file = directory.resolve(name);
            try {
                Files.copy(library, file);
                System.load(file.toString());
            } finally {
                Files.deleteIfExists(file);
                Files.delete(directory);
            }
        } catch (IOException cause) {
            throw new UnsatisfiedLinkError("cannot unpack the native library: " + cause + fix);
        }
    }

    /** Runs an operation on what has been put into {@code input}, and returns its result. */
    static ByteBuffer run(long handle, int operation, ByteBuffer input) {
        return Codec.result(ByteBuffer.wrap(call(handle, operation, input.array(), input.position())));
    }

    private static native byte[] call(long handle, int operation, byte[] input, int length);

    static native void wake(int waker);

    static native void close(long handle);
}
