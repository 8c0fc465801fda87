package ordain;

import java.util.LinkedHashMap;
import java.util.Map;
import java.util.UUID;

/** The failures of a client's futures that the program has not read. Closing the client reports them. */
final class UnreadFailures {
    /** Bounds the memory of a program that never reads its futures. */
    private static final int KEPT_MAX = 16_384;

    /** By transaction, oldest first. Guarded by this object. */
    private final Map<UUID, Receipt> failures = new LinkedHashMap<>();
    /** Spares successful requests the lock. */
    private volatile boolean hasEverFailed;

    /** Records whether the program has looked at how one request ends. */
    final class Receipt {
        private final UUID tx;
        private volatile boolean isRead;
        private volatile OrdainException failure;

        private Receipt(UUID tx) {
            this.tx = tx;
        }

        void markRead() {
            isRead = true;
            if (failure != null) {
                remove(this);
            }
        }

        void markFailed(OrdainException error) {
            // Each of the two methods writes before it reads, so at least one of them sees the other.
            failure = error;
            add(this);
        }
    }

    Receipt receiptFor(UUID tx) {
        return new Receipt(tx);
    }

    /** A retry has succeeded, so earlier failures of this transaction no longer matter. */
    void markSucceeded(UUID tx) {
        if (hasEverFailed) {
            synchronized (this) {
                failures.remove(tx);
            }
        }
    }

    private synchronized void add(Receipt receipt) {
        if (!receipt.isRead && failures.size() < KEPT_MAX) {
            hasEverFailed = true;
            failures.putIfAbsent(receipt.tx, receipt);
        }
    }

    private synchronized void remove(Receipt receipt) {
        failures.remove(receipt.tx, receipt);
    }

    /** Returns the failures by transaction, oldest first, and forgets them. */
    synchronized Map<UUID, OrdainException> take() {
        Map<UUID, OrdainException> taken = new LinkedHashMap<>();
        failures.forEach((tx, receipt) -> taken.put(tx, receipt.failure));
        failures.clear();
        return taken;
    }
}
