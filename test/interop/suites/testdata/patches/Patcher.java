import java.util.LinkedHashSet;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import javassist.CannotCompileException;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtField;
import javassist.CtMethod;
import javassist.NotFoundException;
import javassist.expr.ExprEditor;
import javassist.expr.MethodCall;

/**
 * Writes changed copies of classes on the class path. A patch whose target is missing is an error.
 * In the code of a patch, $0 is the receiver, $1 is the first argument, and $_ is the result.
 */
final class Patcher {
    private final ClassPool pool = ClassPool.getDefault();
    private final Set<CtClass> changed = new LinkedHashSet<>();

    CtMethod method(String className, String name) throws NotFoundException {
        return edit(className).getDeclaredMethod(name);
    }

    /** Returns all overloads of a method. */
    CtMethod[] methods(String className, String name) throws NotFoundException {
        return method(className, name).getDeclaringClass().getDeclaredMethods(name);
    }

    private CtClass edit(String className) throws NotFoundException {
        CtClass target = pool.get(className);
        changed.add(target);
        return target;
    }

    void addField(String className, String declaration) throws Exception {
        CtClass target = edit(className);
        target.addField(CtField.make(declaration, target));
    }

    static void beforeCalls(CtMethod caller, String callee, String code) throws Exception {
        replaceCalls(caller, callee, code + " $_ = $proceed($$);");
    }

    static void afterCalls(CtMethod caller, String callee, String code) throws Exception {
        replaceCalls(caller, callee, "$_ = $proceed($$); " + code);
    }

    static void replaceCalls(CtMethod caller, String callee, String code) throws Exception {
        AtomicBoolean found = new AtomicBoolean();
        caller.instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getMethodName().equals(callee)) {
                    call.replace("{" + code + "}");
                    found.set(true);
                }
            }
        });

        if (!found.get()) {
            throw new NotFoundException(caller.getLongName() + " does not call " + callee);
        }
    }

    void write(String directory) throws Exception {
        for (CtClass target : changed) {
            target.writeFile(directory);
        }
    }
}
