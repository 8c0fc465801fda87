package ordain;

import java.io.Serializable;

/**
 * What the servers keep for a registered participant.
 *
 * @param id the participant
 * @param acked the last number that it has acknowledged; all later ones are kept
 * @param last the last number of its sequence
 * @param bytes how much of its quota is in use
 * @param quota its quota, in bytes
 * @param oldestTsNs the timestamp of the oldest transaction that is kept; 0 if there is none
 */
public record Backlog(long id, long acked, long last, long bytes, long quota, long oldestTsNs) implements Serializable {
}
