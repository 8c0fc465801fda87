package ordain;

/** What kind of error it is. The numbers never change; later releases may add some. */
public enum ErrorCode {
    /** An argument is invalid. */
    INVALID_ARGUMENT,
    /** The key file cannot be read, or is not a client's key. */
    KEY,
    /** The object was closed. */
    CLOSED,
    /** The object was made before a fork, in the parent. */
    FORKED,
    /** A defect in the library. The object cannot be used any more. */
    INTERNAL,
    /** A socket failed. */
    IO,
    /** A signal ended the wait. */
    INTERRUPTED,
    /** Backpressure, or no session is open yet: nothing was sent. Collect results, and try again. */
    FULL,
    /** No answer came in time. */
    TIMEOUT,
    /** No server answered. */
    UNREACHABLE,
    /**
     * The servers cannot order at the moment. With {@link OrdainException#participant}, a call was abandoned because
     * that shard was down: nothing was applied, and a new attempt needs a new id.
     */
    UNAVAILABLE,
    /** The servers are overloaded. */
    OVERLOADED,
    /** The limit on sessions is reached. */
    SESSIONS_FULL,
    /** The limit on participant ids is reached. */
    PARTICIPANTS_FULL,
    /** A registered participant has no quota left. */
    BACKLOGGED,
    /** The key may not do this. */
    FORBIDDEN,
    /** The data is too long. */
    DATA_TOO_LONG,
    /** A server is too old for this client, or uses another wire version. */
    UNSUPPORTED,
    /** The id has a place, with other participants or data. */
    TX_DIFFERS,
    /** The servers can no longer tell whether the transaction has a place. */
    WINDOW_EXCEEDED,
    /** The cluster runs another instance of the order. */
    INSTANCE_CHANGED,
    /** What was asked for is past retention. */
    GONE,
    /** The position is beyond the end of the sequence. */
    PAST_THE_END,
    /** The servers refused for another reason, which the text gives. */
    REFUSED,
    /** The cluster was restored, and has lost what followed the cut that the text names. */
    BEYOND_CUT,
    /** The cluster lacks a transaction that this client has seen: its disks were rolled back. */
    ROLLED_BACK,
    /** The client keeps its order, and an earlier transaction has failed. */
    OUT_OF_TURN,
    /** The participant has failed to apply the transaction. */
    FAILED,
    /** A replica has stopped for a fault of its own, as of its database. */
    STORE,
    /** The service has declined the call. The exception's message is the service's own. */
    DECLINED;

    /** Its number, as docs/develop/languages.md lists it. */
    public int number() {
        return ordinal() + 1;
    }
}
