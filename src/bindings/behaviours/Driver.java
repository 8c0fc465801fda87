import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.IntToLongFunction;
import java.util.function.Supplier;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import ordain.*;

/** The driver of the Java client: see harness.py. */
public final class Driver {
    private static final Executor SOON = CompletableFuture.delayedExecutor(100, TimeUnit.MILLISECONDS);

    private static Config config;
    private static Client client;
    private static Subscription feed;
    private static Reader reader;
    private static boolean isUndecided;

    private Driver() {}

    public static void main(String[] args) throws IOException {
        config = new Config(args[0], Path.of(args[1]));
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine();) {
            try {
                System.out.println("ok " + run(lines.nextLine().split(" ")));
            } catch (OrdainException error) {
                isUndecided = error.mayHavePlace();
                System.out.println("error " + error.code().name().toLowerCase(Locale.ROOT));
            }
        }
    }

    private static int save(List<Transaction> transactions, String folder) throws IOException {
        for (Transaction transaction : transactions) {
            Files.write(Path.of(folder, Long.toString(transaction.seq())), transaction.data());
        }
        return transactions.size();
    }

    private static Object run(String[] words) throws IOException {
        IntToLongFunction number = at -> Long.parseLong(words[at]);
        Supplier<Request> request =
                () -> new Request(UUID.randomUUID(), new long[] {number.applyAsLong(1)}, new byte[200]);
        Supplier<Duration> time = () -> Duration.ofMillis(number.applyAsLong(words.length - 1));
        switch (words[0]) {
            case "connect" -> client = Client.connect(config.withTimeout(time.get()));
            case "in-order" -> client = Client.connectInOrder(config.withTimeout(time.get()));
            case "resume" -> client.resume();
            case "send" -> client.send(request.get());
            case "send-file" -> {
                byte[] data = Files.readAllBytes(Path.of(words[2]));
                client.send(UUID.randomUUID(), request.get().participants(), data);
            }
            case "save-next" -> {
                return save(feed.nextBatch(1000, Duration.ofSeconds(50)).transactions(), words[1]);
            }
            case "save-query" -> {
                try (Reader patient = Reader.open(config.withTimeout(Duration.ofSeconds(50)))) {
                    return save(patient.participant(number.applyAsLong(1), number.applyAsLong(2), 1000), words[3]);
                }
            }
            case "new-id" -> {
                return client.newId();
            }
            case "send-id" -> {
                return client.send(words[2], request.get().participants(), new byte[200]).order();
            }
            case "token" -> {
                return client.retryToken();
            }
            case "retry", "call" -> {
                long[] to = request.get().participants();
                var again = new Request(new UUID(0, number.applyAsLong(3)), to, new byte[200], 0, words[2]);
                return words[0].equals("call") ? new String(client.call(again)) : client.send(again).ticket();
            }
            case "undecided" -> {
                return isUndecided ? 1 : 0;
            }
            case "submit" -> Stream.generate(request).limit(number.applyAsLong(2)).forEach(client::sendAsync);
            case "share" -> {
                AtomicLong left = new AtomicLong(number.applyAsLong(3));
                Supplier<Integer> work = () -> {
                    Stream<Request> requests = Stream.generate(request).takeWhile(next -> left.getAndDecrement() > 0);
                    return requests.map(client::send).toList().size();
                };
                var threads =
                        LongStream.range(0, number.applyAsLong(2))
                                .mapToObj(at -> CompletableFuture.supplyAsync(work, it -> new Thread(it).start()));
                return threads.toList().stream().mapToInt(CompletableFuture::join).min().orElseThrow();
            }
            case "close-client" -> {
                return client.close(Duration.ofSeconds(5)).size();
            }
            case "subscribe" -> {
                long id = number.applyAsLong(1);
                feed = words[2].equals("-") ? Subscription.open(config, id, Position.START)
                                            : Subscription.openAt(config, id, words[2]);
                if (!time.get().isZero()) {
                    feed.setSilenceLimit(time.get());
                }
            }
            case "behind" -> {
                feed = Subscription.ofCursor(config, number.applyAsLong(1), "", "", words[2]);
                feed.setSilenceLimit(Duration.ofSeconds(5));
            }
            case "cursor" -> feed = Subscription.ofCursor(config, number.applyAsLong(1), words[2], "");
            case "go-on" -> {
                long id = number.applyAsLong(1);
                feed = words[2].equals("-") ? Subscription.open(config, id)
                                            : Subscription.ofCursor(config, id, words[2]);
            }
            case "next" -> {
                Batch batch = feed.nextBatch(1000, time.get());
                return batch.transactions().size() + " " + batch.bookmark();
            }
            case "ack" -> feed.ack(words[1]);
            case "loop" -> {
                for (long begun = System.nanoTime(); System.nanoTime() - begun < time.get().toNanos();) {
                    feed.ack(feed.nextBatch(1000, time.get()).position());
                }
            }
            case "close-feed" -> feed.close();
            case "query" -> {
                reader = reader == null ? Reader.open(config.withTimeout(Duration.ofSeconds(1))) : reader;
                return reader.participant(number.applyAsLong(1), 0, 1000).size();
            }
            case "ticket" -> {
                return client.send(request.get()).ticket();
            }
            case "respond" -> {
                try (Outcomes outcomes = Outcomes.respondFor(config, number.applyAsLong(1))) {
                    while (outcomes.nextQuestion(Duration.ofHours(1)).isPresent()) {
                        outcomes.give(words[2], 0, words[3].getBytes());
                    }
                }
            }
            case "outcome" -> {
                try (Outcomes outcomes = Outcomes.open(config)) {
                    return new String(outcomes.await(words[2], number.applyAsLong(1), 0, Duration.ofHours(1)));
                }
            }
            case "stop-next" -> {
                SOON.execute(feed::close);
                feed.nextBatch(1, Duration.ofHours(1));
            }
            case "stop-send" -> {
                SOON.execute(client::close);
                client.send(request.get());
            }
            default -> throw new IllegalArgumentException(words[0]);
        }
        return "";
    }
}
