package ordain;

import java.io.Serializable;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.Objects;
import java.util.UUID;
import java.util.regex.Pattern;

/**
 * A transaction to be ordered. A client copies its arrays when it takes it.
 *
 * @param tx its id; random, so that no other client can order it first
 * @param participants 1 to 64 distinct ids, each from 0 to 4,294,967,295
 * @param data up to the servers' {@code write.data_max}, which is at most 64,000 bytes
 * @param history how many predecessors the place lists for each participant, 0 to 16
 * @param retryToken from {@link Client#retryToken} before its first attempt, or the id that {@code tx} is from, or
 *     empty
 */
public record Request(UUID tx, long[] participants, byte[] data, int history, String retryToken)
        implements Serializable {
    private static final Pattern ID = Pattern.compile("i1-[0-9a-f]{32}-");

    /** Checks the lengths. */
    public Request {
        Objects.requireNonNull(tx, "tx");
        OrdainException.within("participants", Objects.requireNonNull(participants, "participants").length, 1, 64);
        OrdainException.within("history", history, 0, 16);
        OrdainException.within(
                "length of retryToken", Objects.requireNonNull(retryToken, "retryToken").length(), 0, 127);
        if (Objects.requireNonNull(data, "data").length > Codec.DATA_MAX) {
            String text = "the payload has " + data.length + " bytes, but a transaction carries at most "
                    + Codec.DATA_MAX + ", and no setting can raise this limit";
            throw new OrdainException(ErrorCode.DATA_TOO_LONG, text, false, false);
        }
    }

    /** With an id from {@link Client#newId}, which makes every retry safe. */
    public Request(String id, long[] participants, byte[] data) {
        this(txOf(id), participants, data, 0, id.strip());
    }

    /** The UUID that participants and readers see of an id from {@link Client#newId}. */
    public static UUID txOf(String id) {
        String text = Objects.requireNonNull(id, "id").strip();
        if (!ID.matcher(text).lookingAt()) {
            String why = "this is not an id from newId, or it was truncated; store ids exactly as you receive them";
            throw new OrdainException(ErrorCode.INVALID_ARGUMENT, why, false, false);
        }
        // The native library checks the rest when the request is sent.
        return new UUID(HexFormat.fromHexDigitsToLong(text, 3, 19), HexFormat.fromHexDigitsToLong(text, 19, 35));
    }

    /** Without history and token. */
    public Request(UUID tx, long[] participants, byte[] data) {
        this(tx, participants, data, 0, "");
    }

    /** The same with a retry token. */
    public Request withRetryToken(String token) {
        return new Request(tx, participants, data, history, token);
    }

    private Object[] fields() {
        return new Object[] {tx, participants, data, history, retryToken};
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Request that && Arrays.deepEquals(fields(), that.fields());
    }

    @Override
    public int hashCode() {
        return Arrays.deepHashCode(fields());
    }

    @Override
    public String toString() {
        return "Request[tx=%s, participants=%s, data=%s, history=%s, retryToken=%s]".formatted(
                tx, Arrays.toString(participants), HexFormat.of().formatHex(data), history, retryToken);
    }
}
