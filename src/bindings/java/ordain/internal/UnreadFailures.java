package ordain.internal;

import java.util.LinkedHashMap;
import java.util.Map;
import java.util.UUID;
import ordain.OrdainException;

/** The failures of a client's futures that the program has not read. Closing the client reports them. */
public final class UnreadFailures {
    /** Bounds the memory of a program that never reads its futures. */
    private static final int KEPT_MAX = 16_384;

    /** By transaction, oldest first. Guarded by this object. */
    private final Map<UUID, Receipt> failures = new LinkedHashMap<>();
    /** Spares successful requests the lock. */
    private volatile boolean hasEverFailed;

    /** Records whether the program has looked at how one request ends. */
    public final class Receipt {
        private final UUID tx;
        private volatile boolean isRead;
        private volatile OrdainException failure;

        private Receipt(UUID tx) {
            this.tx = tx;
        }

        public void markRead() {
            isRead = true;
            if (failure != null) {
                remove(this);
            }
        }

        public void markFailed(OrdainException error) {
            // Each of the two methods writes before it reads, so at least one of them sees the other.
            failure = error;
            add(this);
        }
    }

    public Receipt receiptFor(UUID tx) {
        return new Receipt(tx);
    }

    /** A retry has succeeded, so earlier failures of this transaction no longer matter. */
    public void markSucceeded(UUID tx) {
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
    public synchronized Map<UUID, OrdainException> take() {
        Map<UUID, OrdainException> taken = new LinkedHashMap<>();
        failures.forEach((tx, receipt) -> taken.put(tx, receipt.failure));
        failures.clear();
        return taken;
    }
}
