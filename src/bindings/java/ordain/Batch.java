package ordain;

import java.util.Iterator;
import java.util.List;

/**
 * Consecutive transactions of one sequence.
 *
 * @param position the position after the last of them
 * @param transactions they themselves; may be empty
 */
public record Batch(Position position, List<Transaction> transactions) implements Iterable<Transaction> {
    @Override
    public Iterator<Transaction> iterator() {
        return transactions.iterator();
    }
}
