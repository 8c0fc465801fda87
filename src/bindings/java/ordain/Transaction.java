package ordain;

import java.io.Serializable;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import ordain.Codec.Bookmarked;

/**
 * An ordered transaction, with its data.
 *
 * @param tx its id
 * @param order its order number
 * @param tsNs its timestamp, in nanoseconds since 1970
 * @param seq its number in the sequence that is read; without a participant, its order number
 * @param sender the principal that sent it, if it has data; else 0
 * @param data its data, which may be empty
 * @param parts its participants, in the order of the request
 */
public record Transaction(UUID tx, long order, long tsNs, long seq, long sender, byte[] data, List<Part> parts)
        implements Serializable {
    /** The {@link #sender} of the transactions that are sent with the key of this name. */
    public static long principal(String name) {
        return Native.run(Native.PRINCIPAL, Codec.text(Objects.requireNonNull(name, "name"))).getLong();
    }

    /** Marks the point after it in the sequence that is read, as opaque text. */
    public String bookmark() {
        ByteBuffer input = Codec.bookmark(Bookmarked.bookmarkOf(parts)).putLong(seq).putLong(order).putLong(tsNs);
        return Codec.text(Native.run(Native.BOOKMARK_AT, Codec.put(input, tx)));
    }

    /** Names it to {@link Outcomes#give} and {@link Outcomes#await}, as opaque text. */
    public String ticket() {
        return Outcomes.ticket(order, tsNs, tx, sender, parts);
    }

    private Object[] fields() {
        return new Object[] {tx, order, tsNs, seq, sender, data, parts};
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Transaction that && Arrays.deepEquals(fields(), that.fields());
    }

    @Override
    public int hashCode() {
        return Arrays.deepHashCode(fields());
    }

    @Override
    public String toString() {
        return "Transaction[tx=%s, order=%s, tsNs=%s, seq=%s, sender=%s, data=%s, parts=%s]".formatted(
                tx, order, tsNs, seq, sender, HexFormat.of().formatHex(data), parts);
    }
}
