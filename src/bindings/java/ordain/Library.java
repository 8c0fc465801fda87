package ordain;

import java.io.IOException;
import java.io.InputStream;
import java.net.URL;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Locale;

/** Loads the native library. No static initializer does it, so that every attempt fails with the reason. */
final class Library {
    private static final String NAME = System.mapLibraryName("ordain_jni");
    private static final String FIX = "name a copy of " + NAME + " with -Dordain.library=FILE";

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
            throw new UnsatisfiedLinkError(file + " is no file; " + FIX);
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
            throw new UnsatisfiedLinkError(file + " (-Dordain.library) is of another release; take it from this jar");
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
        throw new UnsatisfiedLinkError("cannot load the native library: set -Djava.io.tmpdir to a writable directory that"
                + " is not mounted noexec, or (for one class loader) " + FIX + reasons);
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
