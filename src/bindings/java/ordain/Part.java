package ordain;

import java.io.Serializable;
import java.util.List;
import java.util.UUID;

/**
 * A transaction's number in one participant's sequence.
 *
 * @param id the participant
 * @param seq the number
 * @param history in a place, the predecessors that were asked for, newest first
 */
public record Part(long id, long seq, List<Earlier> history) implements Serializable {
    /**
     * A predecessor.
     *
     * @param order its order number
     * @param tx its id
     */
    public record Earlier(long order, UUID tx) implements Serializable {}
}
