import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import ordain.*;

/** A bank on two shards. Transfer replica SHARD NAME; or Transfer pay, which reads lines of FROM TO AMOUNT. */
class Transfer {
    static long shardOf(long account) {
        return 1 + Math.floorMod(account, 2);
    }

    static long[] numbers(String line) {
        return Arrays.stream(line.trim().split(" +")).mapToLong(Long::parseLong).toArray();
    }

    /** Every account opens with 100, and is never overdrawn. */
    static boolean add(Connection db, long account, long amount) throws SQLException {
        try (var sql = db.createStatement()) {
            sql.executeUpdate("INSERT OR IGNORE INTO accounts VALUES (%d, 100)".formatted(account));
            String update = "UPDATE accounts SET balance = balance + %d WHERE id = %d AND balance + %d >= 0";
            return sql.executeUpdate(update.formatted(amount, account, amount)) == 1;
        }
    }

    static byte[] transfer(long shard, Connection db, Service.Call call) throws SQLException {
        long[] words = numbers(new String(call.data()));
        long payer = words[0], payee = words[1], amount = words[2];
        boolean isPaid = shard == shardOf(payer)
                ? amount > 0 && add(db, payer, -amount)
                : new String(call.verdictOf(shardOf(payer))).equals("paid");
        if (isPaid && shard == shardOf(payee)) {
            add(db, payee, amount);
        }
        return (isPaid ? "paid" : "declined").getBytes();
    }

    static void pay(Client client) {
        var calls = new ArrayList<CompletableFuture<?>>();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String line = lines.nextLine();
            // The payer's shard comes first: it gives the result, and the other may wait for it.
            long[] shards = Arrays.stream(numbers(line)).limit(2).map(Transfer::shardOf).distinct().toArray();
            int index = calls.size();
            calls.add(client.callAsync(UUID.randomUUID(), shards, line.getBytes())
                    .thenAccept(result -> System.out.println(index + " " + new String(result))));
        }
        calls.forEach(CompletableFuture::join);
    }

    public static void main(String[] args) throws SQLException {
        var config = new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")));
        if (args.length == 3 && args[0].equals("replica")) {
            long shard = Long.parseLong(args[1]);
            try (var db = DriverManager.getConnection("jdbc:sqlite:" + shard + "-" + args[2] + ".db")) {
                try (var sql = db.createStatement()) {
                    sql.execute("PRAGMA journal_mode = WAL");
                    sql.execute("CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance INTEGER)");
                }
                Service.serve(config, shard, args[2], db, (open, call) -> transfer(shard, open, call));
            }
        } else if (args.length == 1 && args[0].equals("pay")) {
            try (var client = Client.connectInOrder(config.withTimeout(Duration.ofMinutes(2)))) {
                pay(client);
            }
        } else {
            throw new IllegalArgumentException("usage: Transfer replica SHARD NAME, or Transfer pay");
        }
    }
}
