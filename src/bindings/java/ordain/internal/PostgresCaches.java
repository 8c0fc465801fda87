package ordain.internal;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.Map;

/**
 * Empties what PostgreSQL's driver remembers of the schema, for which it has no method. It would keep the oid of a type
 * that a migration has replaced for as long as the connection lives.
 */
final class PostgresCaches {
    private PostgresCaches() {}

    /** Returns false if this version of the driver is built differently, or the JVM forbids the change. */
    static boolean clear(Object connection) {
        try {
            clearTypes(connection);
            Object columns = connection.getClass().getMethod("getFieldMetadataCache").invoke(connection);
            mapIn(columns.getClass().getDeclaredField("cache"), columns).clear();
            return true;
        } catch (ReflectiveOperationException | RuntimeException refused) {
            return false;
        }
    }

    private static void clearTypes(Object connection) throws ReflectiveOperationException {
        Object types = connection.getClass().getMethod("getTypeInfo").invoke(connection);
        Class<?> base = Class.forName("org.postgresql.core.BaseConnection", false, types.getClass().getClassLoader());
        Object builtIn = types.getClass().getConstructor(base, int.class).newInstance(connection, 0);
        for (Field field : types.getClass().getDeclaredFields()) {
            // These have the classes that the program has registered with `addDataType`.
            boolean isPrograms = field.getName().endsWith("PgObject") || field.getName().endsWith("JavaClass");
            if (field.getType() == Map.class && !Modifier.isStatic(field.getModifiers()) && !isPrograms) {
                mapIn(field, types).keySet().retainAll(mapIn(field, builtIn).keySet());
            }
        }
    }

    private static Map<?, ?> mapIn(Field field, Object owner) throws IllegalAccessException {
        field.setAccessible(true);
        return (Map<?, ?>) field.get(owner);
    }
}
