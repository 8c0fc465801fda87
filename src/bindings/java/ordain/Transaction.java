package ordain;

import java.util.List;
import java.util.UUID;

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
public record Transaction(UUID tx, long order, long tsNs, long seq, long sender, byte[] data, List<Part> parts) {}
