import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import ordain.*;

public class Hello {
    public static void main(String[] args) throws Exception {
        var config = new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")));
        try (var client = Client.connect(config); var feed = Subscription.open(config, 12, Position.START)) {
            Place place = client.send(client.newId(), new long[] {12}, "hello".getBytes(StandardCharsets.UTF_8));
            System.out.println("it is number " + place.order());
            Batch batch = feed.nextBatch(1000, Duration.ofSeconds(5));
            for (Transaction tx : batch) {
                System.out.println(tx.seq() + ": " + new String(tx.data(), StandardCharsets.UTF_8));
            }
        }
    }
}
