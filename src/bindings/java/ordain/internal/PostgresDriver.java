package ordain.internal;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * Notes the statements of a service's function, and keeps PostgreSQL's driver from preparing them on the server.
 *
 * <p>The driver does that at a statement's fifth use. From then on it keeps the parameters' types, and reads binary
 * values, of which {@code getString} gives other texts. So a replica's results would depend on its last restart.
 *
 * <p>A {@link PostgresTap} shows all statements. Without one, only those are seen that the function makes through the
 * connection that it is lent, and so each call gets a commit of its own.
 */
final class PostgresDriver extends Driver implements PostgresTap.Listener {
    /** Of a run with more different statements, the rest stay unseen. */
    private static final int TEXTS_MAX = 1000;
    /** Of a run's errors, the later ones are not looked at. */
    private static final int ERRORS_MAX = 100;
    static final Pattern SETTING_AS_PARAMETER = Pattern.compile("set_config\\s*\\(\\s*[?$]", Pattern.CASE_INSENSITIVE);

    private final Set<String> texts = new HashSet<>();
    private final List<SQLException> errors = new ArrayList<>();
    private boolean hasSeenAll;
    /** The statements whose texts are needed with their parameters. */
    private final List<Statement> withParameters = new ArrayList<>();
    /** These are null for another driver than the usual one. */
    private final Option threshold;
    private final Option autosave;
    /** The value with which the driver sets no savepoints of its own among the library's. */
    private final Object noAutosave;
    /** Null if the driver does not allow one. */
    private final PostgresTap tap;
    private boolean hasWarned;

    /** An option of the driver, and the value that the program has given it. */
    private record Option(Connection db, Method setter, Object programs) {
        /** Reflection keeps this library free of that driver. */
        static Option find(Connection db, String name) {
            try {
                Method getter = db.getClass().getMethod("get" + name);
                return new Option(db, db.getClass().getMethod("set" + name, getter.getReturnType()), getter.invoke(db));
            } catch (ReflectiveOperationException otherDriver) {
                return null;
            }
        }

        void set(Object value) {
            try {
                setter.invoke(db, value);
            } catch (ReflectiveOperationException fault) {
                throw new IllegalStateException("the driver refuses " + setter.getName(), fault);
            }
        }

        Object constant(String name) {
            var constants = List.of(setter.getParameterTypes()[0].getEnumConstants());
            return constants.stream().filter(constant -> constant.toString().equals(name)).findAny().orElseThrow();
        }
    }

    PostgresDriver(Connection db, Library library) {
        super(db, library);
        threshold = Option.find(db, "PrepareThreshold");
        autosave = Option.find(db, "Autosave");
        noAutosave = autosave == null ? null : autosave.constant("NEVER");
        tap = PostgresTap.install(db).orElse(null);
        if (autosave != null) {
            autosave.set(noAutosave);
        }
    }

    @Override
    public void close() {
        if (tap != null) {
            tap.remove();
        }
        if (autosave != null) {
            autosave.set(autosave.programs());
        }
    }

    @Override
    public void beginRun(Run run) throws SQLException {
        super.beginRun(run);
        texts.clear();
        errors.clear();
        // The library's own statements have shown by now whether this version of the driver goes through the tap.
        hasSeenAll = tap != null && tap.hasCarriedStatements();
        if (threshold != null) {
            // With 0, new statements are never prepared.
            threshold.set(0);
        }
        if (autosave != null && autosave.programs() != noAutosave) {
            autosave.set(autosave.programs());
            // The driver sends it below the tap.
            note("SAVEPOINT PGJDBC_AUTOSAVE");
        }
        if (tap != null) {
            tap.listen(this);
        }
    }

    @Override
    public void endRun() throws SQLException {
        if (tap != null) {
            tap.listen(null);
        }
        // The driver shows a statement with its last parameters in place.
        withParameters.forEach(statement -> remember(statement.toString()));
        withParameters.clear();
        if (threshold != null) {
            threshold.set(threshold.programs());
        }
        if (autosave != null) {
            autosave.set(noAutosave);
        }
    }

    @Override
    public List<String> texts() {
        return List.copyOf(texts);
    }

    @Override
    public List<SQLException> errors() {
        return errors;
    }

    @Override
    public boolean hasSeenAll() {
        return hasSeenAll;
    }

    @Override
    public boolean isTransactionSound() throws SQLException {
        return tap != null && tap.isTransactionSound();
    }

    @Override
    public void forgetSchema() {
        if (!PostgresCaches.clear(connection()) && !hasWarned) {
            hasWarned = true;
            System.getLogger("ordain").log(System.Logger.Level.WARNING,
                    "the library cannot clear this driver's cache of types, so restart the replica after a migration");
        }
    }

    @Override
    public void note(String text) throws SQLException {
        super.note(text);
        remember(text);
    }

    private void remember(String text) {
        if (texts.size() < TEXTS_MAX) {
            texts.add(text);
        } else {
            noteUnseen();
        }
    }

    @Override
    public void noteError(SQLException error) {
        if (errors.size() < ERRORS_MAX) {
            errors.add(error);
        }
    }

    @Override
    public void noteUnseen() {
        hasSeenAll = false;
    }

    @Override
    public Statement watch(Statement statement, Object[] arguments) throws SQLException {
        if (tap != null && tap.hasCarriedStatements()) {
            return statement;
        }
        if (statement instanceof PreparedStatement && SETTING_AS_PARAMETER.matcher((String) arguments[0]).find()) {
            withParameters.add(statement);
        }
        return super.watch(statement, arguments);
    }
}
