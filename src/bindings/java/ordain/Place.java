package ordain;

import java.io.Serializable;
import java.util.List;
import java.util.UUID;

/**
 * A transaction's place in the order.
 *
 * @param tx its id
 * @param instance the lifetime of the order that the numbers belong to
 * @param order its order number
 * @param tsNs its timestamp, in nanoseconds since 1970
 * @param parts its participants, in the order of the request
 */
public record Place(UUID tx, long instance, long order, long tsNs, List<Part> parts) implements Serializable {
    /** Names it to {@link Outcomes#await}, as opaque text. */
    public String ticket() {
        return Outcomes.ticket(order, tsNs, tx, 0, parts);
    }
}
