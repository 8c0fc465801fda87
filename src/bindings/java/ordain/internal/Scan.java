package ordain.internal;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Arrays;

/** Hands the values of a query in SQLite to the native library, a piece at a time, so that it can hash them. */
public final class Scan {
    // What comes before each value.
    private static final int NULL = 0;
    private static final int INTEGER = 1;
    private static final int REAL = 2;
    private static final int TEXT = 3;
    private static final int BLOB = 4;
    /** A piece ends after the row with which it has reached this size. */
    private static final int PIECE_BYTES = 64 << 10;

    private final PreparedStatement query;
    private ResultSet rows;
    private ByteBuffer piece = ByteBuffer.allocate(2 * PIECE_BYTES);

    /** Prepares the query. */
    public Scan(Connection db, String sql) throws SQLException {
        query = db.prepareStatement(sql);
    }

    /** The values of the next rows; none at the end. */
    public byte[] nextPiece() throws SQLException {
        piece.clear();
        boolean hasMore = false;
        try {
            hasMore = !query.isClosed() && fillPiece();
        } finally {
            // An unfinished query would keep SQLite from committing.
            if (!hasMore) {
                query.close();
            }
        }
        return Arrays.copyOf(piece.array(), piece.position());
    }

    /** Returns false if the rows have ended. */
    private boolean fillPiece() throws SQLException {
        if (rows == null) {
            rows = query.executeQuery();
        }
        int columns = query.getMetaData().getColumnCount();
        while (piece.position() < PIECE_BYTES) {
            if (!rows.next()) {
                return false;
            }
            for (int column = 1; column <= columns; column++) {
                add(rows.getObject(column));
            }
        }
        return true;
    }

    private void add(Object value) {
        if (value == null) {
            withRoomFor(0).putInt(NULL);
        } else if (value instanceof Double real) {
            withRoomFor(0).putInt(REAL).putDouble(real);
        } else if (value instanceof Number integer) {
            withRoomFor(0).putInt(INTEGER).putLong(integer.longValue());
        } else if (value instanceof byte[] blob) {
            withRoomFor(blob.length).putInt(BLOB).putInt(blob.length).put(blob);
        } else {
            byte[] text = value.toString().getBytes(StandardCharsets.UTF_8);
            withRoomFor(text.length).putInt(TEXT).putInt(text.length).put(text);
        }
    }

    /** The piece, with room for a value's kind, a number, and so many further bytes. */
    private ByteBuffer withRoomFor(int length) {
        int needed = Integer.BYTES + Long.BYTES + length;
        if (piece.remaining() < needed) {
            piece = ByteBuffer.allocate(piece.capacity() + needed).put(piece.flip());
        }
        return piece;
    }
}
