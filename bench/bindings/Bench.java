import java.nio.file.Path;
import java.util.Arrays;
import java.util.UUID;
import java.util.concurrent.atomic.LongAdder;
import ordain.Client;
import ordain.Config;

/** The Java side of {@code cargo bench --bench bindings}. Arguments: {@code many} or {@code one}, and seconds. */
public final class Bench {
    private static final byte[] NO_DATA = {};

    private Bench() {}

    public static void main(String[] args) {
        var config = new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")));
        try (Client client = Client.connect(config.withInFlightMax(4096))) {
            // The first run lets the JVM compile.
            run(client, args[0].equals("many"), 2);
            System.out.println(run(client, args[0].equals("many"), Double.parseDouble(args[1])));
        }
    }

    private static String run(Client client, boolean isMany, double seconds) {
        long first = UUID.randomUUID().getMostSignificantBits();
        long begun = System.nanoTime();
        long[] times = new long[isMany ? 1 : 1_000_000];
        LongAdder done = new LongAdder();
        int number = 0;
        for (long at = begun; at - begun < seconds * 1e9 && (isMany || number < times.length); number++) {
            UUID tx = new UUID(first, number);
            long[] participants = {number % 500, number % 500 + 500};
            if (isMany) {
                client.sendAsync(tx, participants, NO_DATA).thenRun(done::increment);
                at = number % 256 == 0 ? System.nanoTime() : at;
            } else {
                client.send(tx, participants, NO_DATA);
                done.increment();
                times[number] = System.nanoTime() - at;
                at += times[number];
            }
        }
        double perSecond = done.sum() * 1e9 / (System.nanoTime() - begun);
        Arrays.sort(times, 0, isMany ? 0 : number);
        return "{\"per_s\":" + perSecond + ",\"p50_us\":" + times[isMany ? 0 : number / 2] / 1e3 + "}";
    }
}
