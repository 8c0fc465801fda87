import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Supplier;
import ordain.*;

/** For each line `verb mode participant size count seconds`, prints the median in ms, or a count and two times. */
public class Width {
    static final Duration WAIT = Duration.ofSeconds(30);

    public static void main(String[] args) throws Exception {
        var config = new Config(args[0], Path.of(args[1])).withTimeout(WAIT);
        try (var client = Client.connect(config); var lines = new Scanner(System.in)) {
            while (lines.hasNext()) {
                String task = lines.next() + " " + lines.next();
                long[] to = {lines.nextLong()};
                byte[] data = new byte[lines.nextInt()];
                int count = lines.nextInt();
                long end = System.nanoTime() + (long) (Double.parseDouble(lines.next()) * 1e9);
                System.out.println(switch (task) {
                    case "send one" -> one(end, () -> client.send(UUID.randomUUID(), to, data));
                    case "call one" -> one(end, () -> client.call(UUID.randomUUID(), to, data));
                    case "send many" -> many(end, () -> client.sendAsync(UUID.randomUUID(), to, data));
                    case "call many" -> many(end, () -> client.callAsync(UUID.randomUUID(), to, data));
                    case "subscribe many" -> read(end, config, to[0], count);
                    default -> {
                        try (var feed = Subscription.open(config, to[0], Position.START)) {
                            yield one(end, () -> {
                                client.send(UUID.randomUUID(), to, data);
                                feed.nextBatch(1, WAIT);
                            });
                        }
                    }
                });
            }
        }
    }

    static String one(long end, Runnable work) {
        var times = new ArrayList<Long>();
        do {
            long began = System.nanoTime();
            work.run();
            times.add(System.nanoTime() - began);
        } while (System.nanoTime() < end);
        Collections.sort(times);
        return "" + times.get(times.size() / 2) / 1e6;
    }

    static String many(long end, Supplier<CompletableFuture<?>> start) {
        long began = System.nanoTime(), cpu = cpu(), count = 0;
        var inFlight = new ArrayDeque<CompletableFuture<?>>();
        for (; System.nanoTime() < end; count++) {
            inFlight.add(start.get());
            while (!inFlight.isEmpty() && inFlight.peek().isDone()) inFlight.remove().join();
        }
        inFlight.forEach(CompletableFuture::join);
        return report(count, began, cpu);
    }

    static String read(long end, Config config, long participant, int stored) {
        long began = System.nanoTime(), cpu = cpu(), count = 0;
        do {
            try (var feed = Subscription.open(config, participant, Position.START)) {
                for (int got = 0; got < stored && System.nanoTime() < end;) {
                    for (Transaction tx : feed.nextBatch(1000, WAIT)) {
                        got++;
                        count += Integer.signum(tx.data().length);
                    }
                }
            }
        } while (System.nanoTime() < end);
        return report(count, began, cpu);
    }

    static long cpu() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
    }

    static String report(long count, long began, long cpu) {
        return count + " " + (System.nanoTime() - began) / 1e9 + " " + (cpu() - cpu) / 1e9;
    }
}
