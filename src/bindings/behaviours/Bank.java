import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.concurrent.ThreadLocalRandom;
import ordain.*;

/** A replica for faulty_bank.py: Bank SHARD NAME URL speculate|wait. bank.py is the same. */
record Bank(long shard, String name) implements Service.Function {
    @Override
    public byte[] apply(Connection db, Service.Call call) throws SQLException {
        String[] words = new String(call.data()).split(" ");
        try (var sql = db.createStatement()) {
            sql.executeUpdate("INSERT INTO audit (transfer) VALUES (%s)".formatted(words[0]));
            sql.executeUpdate("UPDATE accounts SET balance = balance - %s WHERE id = %s".formatted(words[3], words[1]));
            sql.executeUpdate("UPDATE accounts SET balance = balance + %s WHERE id = %s".formatted(words[3], words[2]));
        } catch (SQLException error) {
            // A caller sees only the class, which JDBC would share with a missing table.
            if (error.getMessage().contains("overdrawn")) {
                throw new ArithmeticException("overdrawn");
            }
            throw error;
        }
        if (Long.parseLong(words[4]) == shard) {
            throw new IllegalArgumentException("as asked");
        }
        if (name.equals("flaky") && ThreadLocalRandom.current().nextInt(40) == 0) {
            throw new IllegalStateException("by chance");
        }
        return "paid".getBytes();
    }

    public static void main(String[] args) throws SQLException {
        var config = new Config(System.getenv("ORDAIN_SERVERS"), Path.of(System.getenv("ORDAIN_KEY")));
        var bank = new Bank(Long.parseLong(args[0]), args[1]);
        try (var db = DriverManager.getConnection("jdbc:" + args[2])) {
            var options = new Service.Options().withSpeculate(args[3].equals("speculate"));
            Service.serve(config, bank.shard, bank.name, db, bank, options);
        }
    }
}
