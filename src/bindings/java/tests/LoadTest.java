import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;

/** Uses the jar from several class loaders at once, as an application server does. */
public final class LoadTest {
    private LoadTest() {}

    public static void main(String[] args) throws Exception {
        URL[] jar = {Path.of(args[0]).toUri().toURL()};
        try (var first = new URLClassLoader(jar, null); var second = new URLClassLoader(jar, null)) {
            if (!principal(first).equals(principal(second))) {
                throw new AssertionError();
            }
        }
    }

    private static Object principal(ClassLoader loader) throws Exception {
        return loader.loadClass("ordain.Transaction").getMethod("principal", String.class).invoke(null, "dev");
    }
}
