package ordain;

import java.io.Serializable;
import java.util.Iterator;
import java.util.List;
import ordain.Codec.Bookmarked;

/**
 * Consecutive transactions of one sequence.
 *
 * @param position the position after the last of them
 * @param transactions they themselves; may be empty
 */
public record Batch(Position position, List<Transaction> transactions) implements Iterable<Transaction>, Serializable {
    /** The same point as the position, as opaque text. Save it together with the transactions' effects. */
    public String bookmark() {
        return Bookmarked.bookmarkOf(transactions);
    }

    @Override
    public Iterator<Transaction> iterator() {
        return transactions.iterator();
    }
}
