package org.sqlite;

import java.sql.Connection;
import java.sql.SQLException;

/** Declares what the library uses of this class of sqlite-jdbc, so that the jar builds without that driver. */
public abstract class ProgressHandler {
    public static native void setHandler(Connection db, int steps, ProgressHandler handler) throws SQLException;

    public static native void clearHandler(Connection db) throws SQLException;

    protected abstract int progress() throws SQLException;
}
