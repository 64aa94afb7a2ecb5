package standin;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import org.mockito.MockMakers;
import org.mockito.Mockito;
import org.mockito.invocation.InvocationOnMock;

/** Makes an object of one of Kafka's types from an object that has only some of its methods. */
public class StandIn {
    public static <T> T of(Class<T> type, Object methods) {
        var settings = Mockito.withSettings().mockMaker(MockMakers.SUBCLASS).stubOnly();
        return Mockito.mock(type, settings.defaultAnswer(call -> answer(type, methods, call)));
    }

    public static RuntimeException needsInternals(String what) {
        return new UnsupportedOperationException("needs Kafka's internals: " + what);
    }

    private static Object answer(Class<?> type, Object methods, InvocationOnMock call) throws Throwable {
        Method wanted = call.getMethod();
        try {
            Method ours = methods.getClass().getMethod(wanted.getName(), wanted.getParameterTypes());
            return ours.invoke(methods, call.getRawArguments());
        } catch (NoSuchMethodException missing) {
            throw needsInternals(type.getSimpleName() + "." + wanted.getName());
        } catch (InvocationTargetException failed) {
            throw failed.getCause();
        }
    }
}
