package ordain.internal;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.security.SecureRandom;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Instant;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import org.sqlite.Function;

/**
 * Replaces one of SQLite's functions that read the clock or dice.
 *
 * <p>SQLite cannot bring back a function that was replaced. So the replacement stays on the connection, and acts as
 * SQLite's own unless a call is running on its thread.
 */
final class SqliteFunction extends Function {
    /** The running call, and the names of the functions to which it has given the time. */
    record Running(Driver.Run run, Set<String> clockReaders) {}

    static final ThreadLocal<Running> RUNNING = new ThreadLocal<>();

    /** The functions that can read the clock, each with the places of its arguments that are times. */
    private static final Map<String, List<Integer>> TIMES =
            Map.of("date", List.of(0), "datetime", List.of(0), "julianday", List.of(0), "strftime", List.of(1), "time",
                    List.of(0), "timediff", List.of(0, 1), "unixepoch", List.of(0));
    private static final Map<String, String> KEYWORDS =
            Map.of("current_date", "date", "current_time", "time", "current_timestamp", "datetime");
    private static final List<String> DICE = List.of("random", "randomblob");
    private static final DateTimeFormatter FORMAT =
            DateTimeFormatter.ofPattern("uuuu-MM-dd HH:mm:ss.SSS", Locale.ROOT).withZone(ZoneOffset.UTC);
    // SQLite's constants.
    private static final int DETERMINISTIC = 0x800;
    private static final int INNOCUOUS = 0x200000;
    private static final int INTEGER = 1;
    private static final int FLOAT = 2;
    private static final int NULL = 5;
    private static final int BLOB_MAX = 1_000_000_000;
    private static final SecureRandom RANDOM = new SecureRandom();

    /** It still has SQLite's own functions. */
    private static Connection plain;

    private final String name;
    private final boolean isKeyword;

    private SqliteFunction(String name) {
        this.name = KEYWORDS.getOrDefault(name, name);
        isKeyword = KEYWORDS.containsKey(name);
    }

    static void install(Connection db) throws SQLException {
        Set<String> names = new HashSet<>();
        Set<String> defined = new HashSet<>();
        try (var list = db.createStatement(); var functions = list.executeQuery("PRAGMA function_list")) {
            while (functions.next()) {
                (functions.getBoolean("builtin") ? names : defined).add(functions.getString("name"));
            }
        }
        // What the program, or an earlier `serve`, has defined stays.
        names.removeAll(defined);
        for (String name : names) {
            if (TIMES.containsKey(name) || KEYWORDS.containsKey(name) || DICE.contains(name)) {
                // An index or a generated column may use the time functions, as it may use SQLite's own.
                int flags = TIMES.containsKey(name) ? INNOCUOUS | DETERMINISTIC : INNOCUOUS;
                create(db, name, new SqliteFunction(name), -1, flags);
            }
        }
    }

    @Override
    protected void xFunc() throws SQLException {
        Running running = RUNNING.get();
        Driver.Run run = running == null ? null : running.run();
        if (name.equals("random")) {
            // Like SQLite, this never returns the one number that `abs` cannot take.
            result(Math.max(ByteBuffer.wrap(draw(run, 8)).order(ByteOrder.LITTLE_ENDIAN).getLong(), -Long.MAX_VALUE));
        } else if (!name.equals("randomblob")) {
            giveTime(running);
        } else if (value_long(0) > BLOB_MAX) {
            error("string or blob too big");
        } else {
            result(draw(run, (int) Math.max(value_long(0), 1)));
        }
    }

    private static byte[] draw(Driver.Run run, int count) {
        if (run != null) {
            return run.draw(count);
        }
        byte[] bytes = new byte[count];
        RANDOM.nextBytes(bytes);
        return bytes;
    }

    private void giveTime(Running running) throws SQLException {
        List<Object> arguments = new ArrayList<>();
        for (int place = 0; place < args(); place++) {
            arguments.add(argument(place));
        }
        List<Object> fixed = running == null ? arguments : atTime(running.run().tsNs(), new ArrayList<>(arguments));
        if (!isKeyword && !fixed.equals(arguments)) {
            running.clockReaders().add(name);
        }
        Object value = evaluate(name, fixed);
        if (value instanceof Double number) {
            result(number.doubleValue());
        } else if (value instanceof Number number) {
            result(number.longValue());
        } else if (value instanceof String text) {
            result(text);
        } else {
            result();
        }
    }

    private Object argument(int place) throws SQLException {
        return switch (value_type(place)) {
            case INTEGER -> value_long(place);
            case FLOAT -> value_double(place);
            case NULL -> null;
            default -> value_text(place);
        };
    }

    /** The arguments with this time in place of the clock, and with UTC as the local time zone. */
    private List<Object> atTime(long tsNs, List<Object> given) {
        List<Integer> places = TIMES.get(name);
        if (given.size() == places.get(0)) {
            given.add("now");
        }
        List<Object> arguments = new ArrayList<>();
        for (int place = 0; place < given.size(); place++) {
            String word =
                    given.get(place) instanceof String text ? text.split("\0", 2)[0].toLowerCase(Locale.ROOT) : "";
            if (places.contains(place) && List.of("now", "subsec", "subsecond").contains(word)) {
                arguments.add(FORMAT.format(Instant.ofEpochMilli(tsNs / 1_000_000)));
                if (!word.equals("now") && places.size() == 1) {
                    arguments.add(word);
                }
            } else if (place <= Collections.max(places) || !List.of("localtime", "utc").contains(word)) {
                arguments.add(given.get(place));
            }
        }
        return arguments;
    }

    private static synchronized Object evaluate(String function, List<Object> arguments) throws SQLException {
        if (plain == null) {
            plain = DriverManager.getConnection("jdbc:sqlite::memory:");
        }
        String marks = String.join(", ", Collections.nCopies(arguments.size(), "?"));
        try (var query = plain.prepareStatement("SELECT " + function + "(" + marks + ")")) {
            for (int place = 0; place < arguments.size(); place++) {
                query.setObject(place + 1, arguments.get(place));
            }
            return query.executeQuery().getObject(1);
        }
    }
}
