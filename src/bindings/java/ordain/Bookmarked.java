package ordain;

import java.io.Serializable;
import java.util.AbstractList;
import java.util.List;
import java.util.RandomAccess;

/**
 * An immutable list that carries its batch's bookmark. The records that hold one cannot gain a component for the
 * bookmark, because programs match them with record patterns.
 */
final class Bookmarked<E extends Serializable> extends AbstractList<E> implements RandomAccess, Serializable {
    private static final long serialVersionUID = 1;

    private final E[] elements;
    private final String bookmark;

    Bookmarked(E[] elements, String bookmark) {
        this.elements = elements;
        this.bookmark = bookmark;
    }

    static String bookmarkOf(List<?> list) {
        if (list instanceof Bookmarked<?> marked) {
            return marked.bookmark;
        }
        throw OrdainException.argument("only what a subscription or a reader has returned has a bookmark");
    }

    @Override
    public E get(int index) {
        return elements[index];
    }

    @Override
    public int size() {
        return elements.length;
    }
}
