package ordain;

import java.io.IOException;
import java.io.InputStream;
import java.net.URL;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Locale;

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

    static native byte[] replicate(Service.Host host, byte[] input, int length);

    static native byte[] verdict(long verdicts, byte[] input, int length);

    static native void free(long handle);

    /** Loads the native library. No static initializer does it, so that every attempt fails with the reason. */
    static final class Library {
        private static final String NAME = System.mapLibraryName("ordain_jni");
        private static final String FIX = "point to a copy of " + NAME + " with -Dordain.library=FILE";

        private static volatile boolean isLoaded;

        private Library() {}

        static void load() {
            if (!isLoaded) {
                loadOnce();
            }
        }

        private static synchronized void loadOnce() {
            if (isLoaded) {
                return;
            }
            String given = System.getProperty("ordain.library");
            try {
                if (given == null) {
                    loadCopy(inJar());
                } else {
                    loadFile(Path.of(given).toAbsolutePath());
                }
            } catch (IllegalCallerException denied) {
                Module module = Library.class.getModule();
                throw new UnsatisfiedLinkError("this JVM denies native access; start it with --enable-native-access="
                        + (module.isNamed() ? module.getName() : "ALL-UNNAMED"));
            }
            isLoaded = true;
        }

        private interface Source {
            InputStream open() throws IOException;
        }

        private static Source inJar() {
            String system = System.getProperty("os.name").toLowerCase(Locale.ROOT).replace(" ", "");
            String platform = system + "-" + System.getProperty("os.arch");
            URL library = Library.class.getResource("native/" + platform + "/" + NAME);
            if (library == null) {
                throw new UnsatisfiedLinkError("this jar has no native library for " + platform + "; " + FIX);
            }
            return library::openStream;
        }

        private static void loadFile(Path file) {
            if (!Files.isRegularFile(file)) {
                throw new UnsatisfiedLinkError(file + " is not a file; " + FIX);
            }
            try {
                System.load(file.toString());
            } catch (UnsatisfiedLinkError refused) {
                // A file can belong to only one class loader.
                loadCopy(() -> Files.newInputStream(file));
            }
            try {
                Native.invoke(0, Native.PRINCIPAL, new byte[0], 0);
            } catch (UnsatisfiedLinkError other) {
                throw new UnsatisfiedLinkError(
                        file + " (-Dordain.library) is from another release; use the one in this jar");
            }
        }

        private static void loadCopy(Source source) {
            StringBuilder reasons = new StringBuilder();
            for (String property : List.of("java.io.tmpdir", "user.home")) {
                try {
                    loadCopy(source, Path.of(System.getProperty(property)).toAbsolutePath());
                    return;
                } catch (IOException | UnsatisfiedLinkError failed) {
                    reasons.append("; in ").append(property).append(": ").append(failed);
                }
            }
            throw new UnsatisfiedLinkError("cannot load the native library: set -Djava.io.tmpdir to a writable"
                    + " directory that is not mounted noexec, or (for one class loader) " + FIX + reasons);
        }

        private static void loadCopy(Source source, Path parent) throws IOException {
            // Only this user can write to the directory, so nobody else can swap the file.
            Path directory = Files.createTempDirectory(parent, "ordain");
            Path file = directory.resolve(NAME);
            try (InputStream library = source.open()) {
                Files.copy(library, file);
                System.load(file.toString());
            } finally {
                // On a network file system this may fail while the library is mapped, which does no harm.
                file.toFile().delete();
                directory.toFile().delete();
            }
        }
    }
}
