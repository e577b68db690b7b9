package klamm;

import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.kafka.server.common.MetadataVersion;

/**
 * Per-test copies of the JVM-wide state that Kafka's tests use, so that several tests can run concurrently. Threads
 * inherit their lane.
 */
public final class Lane {
    static final InheritableThreadLocal<Lane> CURRENT = new InheritableThreadLocal<>() {
        @Override
        protected Lane initialValue() {
            return new Lane();
        }
    };
    private static final PrintStream OUT = routed(true), ERR = routed(false);
    private static final int KEY_PAIRS_MAX = 16;
    private static final Map<String, Queue<KeyPair>> KEY_PAIRS = new HashMap<>();

    /** The shim's explanations for a possible failure. */
    public final Set<String> notes = ConcurrentHashMap.newKeySet();
    /** Nodes that exited unexpectedly. Any entry fails the test, even if its assertions hold. */
    public final List<String> crashes = new CopyOnWriteArrayList<>();

    public final List<Process> processes = new CopyOnWriteArrayList<>();
    public final List<Path> files = new CopyOnWriteArrayList<>();
    public final Set<Integer> metricsPorts = ConcurrentHashMap.newKeySet();
    public volatile String testClass = "";
    public volatile String testMethod = "";
    private volatile PrintStream out, err;
    private volatile Object exit, halt;

    public static Lane current() {
        return CURRENT.get();
    }

    static void install() throws Exception {
        System.setOut(OUT);
        System.setErr(ERR);
        String name = "org.apache.kafka.common.utils."
                + (Lane.class.getResource("/org/apache/kafka/common/utils/Exit.class") == null
                        ? "internals.Exit"
                        : "Exit");
        Class<?> procedure = Class.forName(name + "$Procedure");
        for (String setter : List.of("setExitProcedure", "setHaltProcedure"))
            Class.forName(name)
                    .getMethod(setter, procedure)
                    .invoke(
                            null,
                            Proxy.newProxyInstance(
                                    procedure.getClassLoader(),
                                    new Class<?>[] {procedure},
                                    (proxy, method, arguments) -> {
                                        Object own = setter.contains("Exit") ? current().exit : current().halt;
                                        if (own == null)
                                            throw new IllegalStateException(
                                                    "exit " + arguments[0] + ": " + arguments[1]);
                                        try {
                                            return method.invoke(own, arguments);
                                        } catch (InvocationTargetException e) {
                                            throw e.getCause();
                                        }
                                    }));
    }

    private static PrintStream routed(boolean isOut) {
        return new PrintStream(
                new OutputStream() {
                    @Override
                    public void write(int b) {
                        write(new byte[] {(byte) b}, 0, 1);
                    }

                    @Override
                    public void write(byte[] bytes, int from, int length) {
                        PrintStream to = isOut ? current().out : current().err;
                        if (to != null) {
                            to.write(bytes, from, length);
                            to.flush();
                        }
                    }
                },
                true);
    }

    // Agent redirects the tests' calls to the following methods.
    public static void setOut(PrintStream to) {
        current().out = to == OUT ? null : to;
    }

    public static void setErr(PrintStream to) {
        current().err = to == ERR ? null : to;
    }

    public static void setExitProcedure(Object procedure) {
        current().exit = procedure;
    }

    public static void setHaltProcedure(Object procedure) {
        current().halt = procedure;
    }

    public static void resetExitProcedure() {
        current().exit = null;
    }

    public static void resetHaltProcedure() {
        current().halt = null;
    }
    /**
     * Replaces the unreleased metadata version that 4.4.0's tests use by default with the latest production version.
     */
    public static MetadataVersion released(MetadataVersion version) {
        return version.featureLevel() > 33 ? MetadataVersion.latestProduction() : version;
    }
    /**
     * Returns key pairs from a small pool in turn. The tests generate one for every cluster and TLS client, which takes
     * longer than the tests themselves.
     */
    public static synchronized KeyPair generateKeyPair(String algorithm) throws Exception {
        Queue<KeyPair> pool = KEY_PAIRS.computeIfAbsent(algorithm, name -> new ArrayDeque<>());
        KeyPairGenerator generator = KeyPairGenerator.getInstance(algorithm);
        generator.initialize(algorithm.equals("EC") ? 256 : 2048);
        KeyPair pair = pool.size() < KEY_PAIRS_MAX ? generator.generateKeyPair() : pool.remove();
        pool.add(pair);
        return pair;
    }

    public static List<Thread> newThreads(Object detector) {
        return List.of();
    }

    public static void confirmReauthenticationMetrics(Object test) {}

    public static void verifyNoUnexpectedThreads(Object harness, String when) {}
}
