package ordain;

import java.nio.ByteBuffer;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Function;

/**
 * Queries the transactions that the servers retain. Each query blocks for at most the timeout. Thread-safe. The
 * bookmarks of those transactions fit only a subscription to the whole order.
 */
public final class Reader implements AutoCloseable {
    private final Handle handle;
    private final long timeoutNs;

    private Reader(Config config, Handle handle) {
        timeoutNs = config.timeout().toNanos();
        this.handle = handle;
    }

    /** Makes a reader. It does not wait for a server. */
    public static Reader open(Config config) {
        return open(config, 0);
    }

    /** The same, for only this instance of the order. */
    public static Reader open(Config config, long instance) {
        ByteBuffer opened = Native.run(Native.OPEN_READER, Codec.config(config, instance, 0));
        return new Reader(config, new Handle(opened.getLong()));
    }

    /** A transaction, unless it is unknown or past retention. */
    public Optional<Transaction> tx(UUID tx) {
        ByteBuffer input = Codec.put(ByteBuffer.allocate(16), Objects.requireNonNull(tx, "tx"));
        return Codec.batch(handle.run(Native.QUERY_TX, input)).transactions().stream().findFirst();
    }

    /** A page of a sequence, from {@code first} on; 0 is the oldest. Ask again after its last, until one is empty. */
    public List<Transaction> participant(long participant, long first, int limit) {
        return page(
                Native.QUERY_PARTICIPANT, ByteBuffer.allocate(16).putInt(Codec.participant(participant)), first, limit);
    }

    /** The same for the whole order. */
    public List<Transaction> order(long first, int limit) {
        return page(Native.QUERY_ORDER, ByteBuffer.allocate(12), first, limit);
    }

    /**
     * The bookmark before a participant's first transaction at this time or later, in nanoseconds since 1970. Subscribe
     * with it to start there. It also takes {@link Registry#WHOLE_ORDER}.
     */
    public String bookmarkBefore(long participant, long timeNs) {
        boolean isOrder = participant == Registry.WHOLE_ORDER;
        ByteBuffer input =
                ByteBuffer.allocate(16).putLong(isOrder ? -1 : Integer.toUnsignedLong(Codec.participant(participant)));
        input.putLong(OrdainException.within("timeNs", timeNs, 0, Long.MAX_VALUE));
        return Codec.text(handle.run(Native.BOOKMARK_BEFORE, input));
    }

    /** Runs a query on a thread of the reader: {@code reader.async(it -> it.tx(id))}. It can time out in line. */
    public <T> CompletableFuture<T> async(Function<Reader, T> query) {
        Objects.requireNonNull(query, "query");
        CompletableFuture<T> result = new CompletableFuture<>();
        handle.async(result, () -> result.complete(query.apply(this)), timeoutNs, () -> {
            String text = "no answer within the timeout. This call spent part of that time waiting behind other "
                    + "calls on this object; check the servers, their addresses and the key";
            result.completeExceptionally(
                    new CompletionException(new OrdainException(ErrorCode.UNREACHABLE, text, false, true)));
        });
        return result;
    }

    private List<Transaction> page(int operation, ByteBuffer input, long first, int limit) {
        input.putLong(OrdainException.within("first", first, 0, Long.MAX_VALUE));
        input.putInt((int) OrdainException.within("limit", limit, 1, Integer.MAX_VALUE));
        return Codec.batch(handle.run(operation, input)).transactions();
    }

    /** Queries that wait fail with {@link ErrorCode#CLOSED}. */
    @Override
    public void close() {
        handle.close(0);
    }
}
