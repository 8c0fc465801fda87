package org.sqlite;

import java.sql.Connection;
import java.sql.SQLException;

/** Declares what the library uses of this class of sqlite-jdbc, so that the jar builds without that driver. */
public abstract class Function {
    public static native void create(Connection db, String name, Function function, int arguments, int flags)
            throws SQLException;

    protected abstract void xFunc() throws SQLException;

    protected final native int args() throws SQLException;

    protected final native int value_type(int index) throws SQLException;

    protected final native long value_long(int index) throws SQLException;

    protected final native double value_double(int index) throws SQLException;

    protected final native String value_text(int index) throws SQLException;

    protected final native void result() throws SQLException;

    protected final native void result(long value) throws SQLException;

    protected final native void result(double value) throws SQLException;

    protected final native void result(String value) throws SQLException;

    protected final native void result(byte[] value) throws SQLException;

    protected final native void error(String message) throws SQLException;
}
