package ordain;

import java.io.Serializable;

/**
 * How far a participant has come. Save both numbers together with the transactions' effects.
 *
 * @param instance the lifetime of the order; any 64 bits
 * @param seq the number of the last transaction that was applied
 */
public record Position(long instance, long seq) implements Serializable {
    /** Before the first transaction, of whichever instance the cluster runs. */
    public static final Position START = new Position(0, 0);

    /** Checks the number. */
    public Position {
        OrdainException.within("seq", seq, 0, Long.MAX_VALUE);
    }
}
