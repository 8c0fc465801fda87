package ordain.internal;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.Function;

/**
 * A future that notes whether the program can learn of its failure.
 *
 * <p>Each method that shows a failure marks the receipt as read. A stage such as {@code thenAccept} only passes a
 * failure on, so it is a future of this kind too, with the same receipt.
 */
public class WatchedFuture<T> extends CompletableFuture<T> {
    public final UnreadFailures.Receipt receipt;
    /** How many stages this future has made. A race can only make that too low, and so spare a report. */
    private int ownStages;

    public WatchedFuture(UnreadFailures.Receipt receipt) {
        this.receipt = receipt;
    }

    public void fail(Throwable error) {
        // A foreign future depends on this one, as with `allOf`. What becomes of the failure there cannot be seen.
        if (getNumberOfDependents() > ownStages) {
            receipt.markRead();
        }
        completeExceptionally(error);
    }

    /** A future of {@code convert}'s result, which gets a failure as it is, without marking it as read. */
    public <U> CompletableFuture<U> converted(Function<T, U> convert) {
        WatchedFuture<U> converted = new WatchedFuture<>(receipt);
        super.whenComplete((value, error) -> {
            if (error == null) {
                converted.complete(convert.apply(value));
            } else {
                converted.fail(error);
            }
        });
        return converted;
    }

    @Override
    public <U> CompletableFuture<U> newIncompleteFuture() {
        ownStages++;
        return new WatchedFuture<>(receipt);
    }

    @Override
    public T get() throws InterruptedException, ExecutionException {
        receipt.markRead();
        return super.get();
    }

    @Override
    public T get(long timeout, TimeUnit unit) throws InterruptedException, ExecutionException, TimeoutException {
        receipt.markRead();
        return super.get(timeout, unit);
    }

    @Override
    public T join() {
        receipt.markRead();
        return super.join();
    }

    @Override
    public T getNow(T valueIfAbsent) {
        receipt.markRead();
        return super.getNow(valueIfAbsent);
    }

    @Override
    public boolean isCompletedExceptionally() {
        receipt.markRead();
        return super.isCompletedExceptionally();
    }

    @Override
    public boolean cancel(boolean mayInterruptIfRunning) {
        receipt.markRead();
        return super.cancel(mayInterruptIfRunning);
    }

    @Override
    public <U> CompletableFuture<U> handle(BiFunction<? super T, Throwable, ? extends U> action) {
        receipt.markRead();
        return super.handle(action);
    }

    @Override
    public <U> CompletableFuture<U> handleAsync(BiFunction<? super T, Throwable, ? extends U> action) {
        receipt.markRead();
        return super.handleAsync(action);
    }

    @Override
    public <U> CompletableFuture<U> handleAsync(
            BiFunction<? super T, Throwable, ? extends U> action, Executor executor) {
        receipt.markRead();
        return super.handleAsync(action, executor);
    }

    @Override
    public CompletableFuture<T> whenComplete(BiConsumer<? super T, ? super Throwable> action) {
        receipt.markRead();
        return super.whenComplete(action);
    }

    @Override
    public CompletableFuture<T> whenCompleteAsync(BiConsumer<? super T, ? super Throwable> action) {
        receipt.markRead();
        return super.whenCompleteAsync(action);
    }

    @Override
    public CompletableFuture<T> whenCompleteAsync(BiConsumer<? super T, ? super Throwable> action, Executor executor) {
        receipt.markRead();
        return super.whenCompleteAsync(action, executor);
    }

    @Override
    public CompletableFuture<T> exceptionally(Function<Throwable, ? extends T> action) {
        receipt.markRead();
        return super.exceptionally(action);
    }

    @Override
    public CompletableFuture<T> exceptionallyAsync(Function<Throwable, ? extends T> action) {
        receipt.markRead();
        return super.exceptionallyAsync(action);
    }

    @Override
    public CompletableFuture<T> exceptionallyAsync(Function<Throwable, ? extends T> action, Executor executor) {
        receipt.markRead();
        return super.exceptionallyAsync(action, executor);
    }

    @Override
    public CompletableFuture<T> exceptionallyCompose(Function<Throwable, ? extends CompletionStage<T>> action) {
        receipt.markRead();
        return super.exceptionallyCompose(action);
    }

    @Override
    public CompletableFuture<T> exceptionallyComposeAsync(Function<Throwable, ? extends CompletionStage<T>> action) {
        receipt.markRead();
        return super.exceptionallyComposeAsync(action);
    }

    @Override
    public CompletableFuture<T> exceptionallyComposeAsync(
            Function<Throwable, ? extends CompletionStage<T>> action, Executor executor) {
        receipt.markRead();
        return super.exceptionallyComposeAsync(action, executor);
    }
}
