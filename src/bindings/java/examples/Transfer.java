import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Scanner;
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

    static byte[] transfer(Connection db, Service.Call call) throws SQLException {
        long[] words = numbers(new String(call.data()));
        long payer = words[0];
        long payee = words[1];
        long amount = words[2];
        long[] named = call.transaction().parts().stream().mapToLong(Part::id).sorted().toArray();
        if (amount <= 0 || !Arrays.equals(named, shardsOf(words))) {
            throw new IllegalArgumentException("bad request");
        }
        if (call.participant() == shardOf(payer) && !add(db, payer, -amount)) {
            throw new DeclinedException("no funds");
        }
        if (call.participant() == shardOf(payee)) {
            add(db, payee, amount);
        }
        return "paid".getBytes();
    }

    static long[] shardsOf(long[] words) {
        return Arrays.stream(words).limit(2).map(Transfer::shardOf).distinct().sorted().toArray();
    }

    static String describe(Throwable error) {
        boolean isDeclined = error instanceof OrdainException it && it.code() == ErrorCode.DECLINED;
        return (isDeclined ? "declined: " : "") + error.getMessage();
    }

    static void pay(Client client) {
        var calls = new ArrayList<CompletableFuture<?>>();
        for (var lines = new Scanner(System.in); lines.hasNextLine();) {
            String line = lines.nextLine();
            int index = calls.size();
            calls.add(client.callAsync(client.newId(), shardsOf(numbers(line)), line.getBytes())
                            .handle((result, error) -> error == null ? new String(result) : describe(error))
                            .thenAccept(told -> System.out.println(index + " " + told)));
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
                Service.serve(config, shard, args[2], db, Transfer::transfer);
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
