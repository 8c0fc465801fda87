package ordain;

import java.util.HashMap;
import java.util.OptionalLong;

/** Any failure of the client, except a null argument. Its message says what to do. */
public final class OrdainException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Its kind. */
    private final ErrorCode code;
    /** Whether the transaction may be ordered. */
    private final boolean mayHavePlace;
    /** Whether the call may succeed later. */
    private final boolean retry;
    /** The participant that is backlogged, has declined or was unavailable, or -1. */
    private final long participant;
    /** The numbers that its message names. Null if it was serialized without them. */
    final HashMap<String, Long> facts = new HashMap<>();

    OrdainException(ErrorCode code, String text, boolean mayHavePlace, boolean retry) {
        this(code, text, mayHavePlace, retry, -1);
    }

    OrdainException(ErrorCode code, String text, boolean mayHavePlace, boolean retry, long participant) {
        super(text);
        this.code = code;
        this.mayHavePlace = mayHavePlace;
        this.retry = retry;
        this.participant = participant;
    }

    static OrdainException argument(String text) {
        return new OrdainException(ErrorCode.INVALID_ARGUMENT, text, false, false);
    }

    static OrdainException closed(boolean mayHavePlace) {
        return new OrdainException(ErrorCode.CLOSED, "this object is closed", mayHavePlace, false);
    }

    /** The thread's interrupt status stays set. */
    static OrdainException interrupted(boolean mayHavePlace) {
        Thread.currentThread().interrupt();
        return new OrdainException(ErrorCode.INTERRUPTED, "the thread was interrupted", mayHavePlace, true);
    }

    static long within(String name, long value, long least, long most) {
        if (value < least || value > most) {
            throw argument(name + " is " + value + "; allowed: " + least + " to " + most);
        }
        return value;
    }

    /** Its kind. */
    public ErrorCode code() {
        return code;
    }

    /** Whether the transaction may be ordered despite the error. If so, neither commit nor abort it. */
    public boolean mayHavePlace() {
        return mayHavePlace;
    }

    /** Whether the same call may succeed later. Retry a transaction with the same id, participants and data. */
    public boolean retry() {
        return retry;
    }

    /** A number that its message names, such as "cut" after a restore. docs/develop/languages.md lists the names. */
    public OptionalLong fact(String name) {
        return facts != null && facts.containsKey(name) ? OptionalLong.of(facts.get(name)) : OptionalLong.empty();
    }

    /**
     * For {@link ErrorCode#BACKLOGGED} and {@link ErrorCode#DATA_TOO_LONG}, the participant whose backlog is the
     * reason.
     * For {@link ErrorCode#DECLINED}, the shard whose function has declined the call, if that is known.
     * For {@link ErrorCode#UNAVAILABLE}, the shard whose absence has failed the call.
     */
    public OptionalLong participant() {
        return participant < 0 ? OptionalLong.empty() : OptionalLong.of(participant);
    }
}
