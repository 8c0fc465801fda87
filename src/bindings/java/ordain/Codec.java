package ordain;

import java.io.Serializable;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.AbstractList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.RandomAccess;
import java.util.UUID;
import java.util.concurrent.TimeUnit;

/** The bytes that cross to and from the native library. Its {@code codec.rs} is the other side. */
final class Codec {
    /** No request is longer, without its data. */
    static final int REQUEST_MAX = 1024;
    /** The most data that any cluster takes. */
    static final int DATA_MAX = 64_000;

    private Codec() {}

    /** The input of an operation that opens an object, with room for {@code more} bytes. */
    static ByteBuffer config(Config config, long instance, int more) {
        Objects.requireNonNull(config, "config");
        byte[] servers = config.servers().getBytes(StandardCharsets.UTF_8);
        byte[] key = config.keyFile().toString().getBytes(StandardCharsets.UTF_8);
        ByteBuffer out = ByteBuffer.allocate(servers.length + key.length + 28 + more);
        out.putInt(servers.length).put(servers).putInt(key.length).put(key).putLong(instance);
        return out.putLong(config.timeout().toMillis()).putInt(config.inFlightMax());
    }

    static int participant(long id) {
        return (int) OrdainException.within("participant", id, 0, 0xffff_ffffL);
    }

    static ByteBuffer put(ByteBuffer out, UUID tx) {
        return out.putLong(tx.getMostSignificantBits()).putLong(tx.getLeastSignificantBits());
    }

    static long nanos(String name, Duration duration) {
        long nanos = TimeUnit.NANOSECONDS.convert(Objects.requireNonNull(duration, name));
        return OrdainException.within(name + " in ns", nanos, 0, Long.MAX_VALUE);
    }

    static ByteBuffer text(String text) {
        byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
        return ByteBuffer.allocate(4 + bytes.length).putInt(bytes.length).put(bytes);
    }

    /** A text that may be null. */
    static ByteBuffer optionalText(String text) {
        if (text == null) {
            return ByteBuffer.allocate(4).putInt(0);
        }
        ByteBuffer given = text(text).flip();
        return ByteBuffer.allocate(4 + given.limit()).putInt(1).put(given);
    }

    static ByteBuffer bookmark(Position position) {
        Objects.requireNonNull(position, "position");
        return ByteBuffer.allocate(16).putLong(position.seq()).putLong(position.instance());
    }

    /** With room for three more numbers and an id. */
    static ByteBuffer bookmark(String bookmark) {
        ByteBuffer text = text(Objects.requireNonNull(bookmark, "bookmark")).flip();
        return ByteBuffer.allocate(48 + text.limit()).putLong(-1).put(text);
    }

    /** Appends a request, or nothing if it throws. */
    static void put(ByteBuffer out, int slot, Request request) {
        int start = out.position();
        try {
            byte[] token = request.retryToken().getBytes(StandardCharsets.UTF_8);
            put(out.putInt(0).putInt(slot), request.tx()).putInt(request.history());
            out.putInt(request.data().length).put(request.data()).putInt(token.length).put(token);
            for (long id : request.participants()) {
                out.putInt(participant(id));
            }
            out.putInt(start, out.position() - start - Integer.BYTES);
        } catch (OrdainException invalid) {
            out.position(start);
            throw invalid;
        }
    }

    /** Logs warnings, and reads an error code. Throws the error, or returns what follows. */
    static ByteBuffer result(ByteBuffer in) {
        int code = in.getInt();
        for (; code == -1; code = in.getInt()) {
            Native.warn(text(in));
        }
        if (code == 0) {
            return in;
        }
        boolean mayHavePlace = in.get() != 0;
        boolean retry = in.get() != 0;
        long participant = in.getLong();
        var error = new OrdainException(ErrorCode.values()[code - 1], text(in), mayHavePlace, retry, participant);
        for (int count = in.getInt(); count > 0; count--) {
            error.facts.put(text(in), in.getLong());
        }
        throw error;
    }

    static String text(ByteBuffer in) {
        return new String(bytes(in), StandardCharsets.UTF_8);
    }

    static byte[] bytes(ByteBuffer in) {
        byte[] bytes = new byte[in.getInt()];
        in.get(bytes);
        return bytes;
    }

    /** The results of a call that has waited for all. Each is its participant, its length and its bytes. */
    static Map<Long, byte[]> results(byte[] joined) {
        Map<Long, byte[]> results = new LinkedHashMap<>();
        for (ByteBuffer in = ByteBuffer.wrap(joined); in.hasRemaining();) {
            long participant = Integer.toUnsignedLong(in.getInt());
            results.put(participant, bytes(in));
        }
        return Collections.unmodifiableMap(results);
    }

    private static UUID tx(ByteBuffer in) {
        return new UUID(in.getLong(), in.getLong());
    }

    private static Part[] parts(ByteBuffer in) {
        Part[] parts = new Part[in.getInt()];
        for (int at = 0; at < parts.length; at++) {
            parts[at] = new Part(Integer.toUnsignedLong(in.getInt()), in.getLong(), history(in));
        }
        return parts;
    }

    private static List<Part.Earlier> history(ByteBuffer in) {
        Part.Earlier[] history = new Part.Earlier[in.getInt()];
        for (int at = 0; at < history.length; at++) {
            history[at] = new Part.Earlier(in.getLong(), tx(in));
        }
        return List.of(history);
    }

    static Place place(ByteBuffer in) {
        return new Place(tx(result(in)), in.getLong(), in.getLong(), in.getLong(), List.of(parts(in)));
    }

    static Batch batch(ByteBuffer in) {
        Position position = new Position(in.getLong(), in.getLong());
        String bookmark = text(in);
        Transaction[] all = new Transaction[in.getInt()];
        for (int at = 0; at < all.length; at++) {
            all[at] = new Transaction(tx(in), in.getLong(), in.getLong(), in.getLong(), in.getLong(), bytes(in),
                    new Bookmarked<>(parts(in), bookmark));
        }
        return new Batch(position, new Bookmarked<>(all, bookmark));
    }

    /** With room for three more numbers. */
    static ByteBuffer cursor(long participant, String name) {
        OrdainException.within("participant", participant, Registry.WHOLE_ORDER, 0xffff_ffffL);
        ByteBuffer text = text(Objects.requireNonNull(name, "name")).flip();
        return ByteBuffer.allocate(32 + text.limit()).putLong(participant).put(text);
    }

    static Registry.Cursor cursor(ByteBuffer in) {
        return new Registry.Cursor(in.getLong(), text(in), Duration.ofNanos(in.getLong()), backlog(in));
    }

    static Backlog backlog(ByteBuffer in) {
        return new Backlog(in.getLong(), in.getLong(), in.getLong(), in.getLong(), in.getLong(), in.getLong());
    }

    /**
     * An immutable list that carries its batch's bookmark. The records that hold one cannot gain a component for the
     * bookmark, because programs match them with record patterns.
     */
    static final class Bookmarked<E extends Serializable>
            extends AbstractList<E> implements RandomAccess, Serializable {
        private static final long serialVersionUID = 1;

        private final E[] elements;
        private final String bookmark;

        Bookmarked(E[] elements, String bookmark) {
            this.elements = elements;
            this.bookmark = bookmark;
        }

        static String bookmarkOf(List<?> list) {
            if (list instanceof Bookmarked<?> marked) {
                return marked.bookmark;
            }
            throw OrdainException.argument("only results from a subscription or a reader have a bookmark");
        }

        @Override
        public E get(int index) {
            return elements[index];
        }

        @Override
        public int size() {
            return elements.length;
        }
    }
}
