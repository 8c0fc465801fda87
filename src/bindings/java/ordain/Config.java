package ordain;

import java.nio.file.Path;
import java.time.Duration;
import java.util.Objects;

/**
 * How to reach a cluster.
 *
 * @param servers the client addresses, server 1 first: "host:port,host:port,..."
 * @param keyFile from {@code ordain keygen --client}
 * @param timeout how long a request or query is retried, 1 ms to 1 h
 * @param inFlightMax requests in flight of one client, 1 to 65,536
 */
public record Config(String servers, Path keyFile, Duration timeout, int inFlightMax) {
    /** Checks the ranges. */
    public Config {
        Objects.requireNonNull(servers, "servers");
        Objects.requireNonNull(keyFile, "keyFile");
        Objects.requireNonNull(timeout, "timeout");
        if (timeout.compareTo(Duration.ofMillis(1)) < 0 || timeout.compareTo(Duration.ofHours(1)) > 0) {
            throw OrdainException.argument("timeout " + timeout + "; allowed: 1 ms to 1 h");
        }
        OrdainException.within("inFlightMax", inFlightMax, 1, 1 << 16);
    }

    /** With a timeout of 5 s, and 1,024 requests in flight. */
    public Config(String servers, Path keyFile) {
        this(servers, keyFile, Duration.ofSeconds(5), 1024);
    }

    /** The same with another timeout. */
    public Config withTimeout(Duration other) {
        return new Config(servers, keyFile, other, inFlightMax);
    }

    /** The same with another number of requests in flight. */
    public Config withInFlightMax(int other) {
        return new Config(servers, keyFile, timeout, other);
    }
}
