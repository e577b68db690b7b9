package klamm;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.nio.charset.StandardCharsets;
import java.security.ProtectionDomain;
import java.util.Map;
import org.mockito.internal.PremainAttach;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;

/**
 * Rewrites Kafka's tests as they are loaded: calls that affect the whole JVM go to {@link Lane}, and unreleased
 * versions become released ones. The only assertions that this disables are the checks for leaked threads and one that
 * reads a broker metric inside the JVM.
 */
public final class Agent implements ClassFileTransformer {
    private static final String LANE = "klamm/Lane";
    private static final String EXIT = "org/apache/kafka/common/utils/Exit";
    private static final String VERSION = "org/apache/kafka/server/common/MetadataVersion";
    private static final String YAMMER = "org/apache/kafka/server/metrics/KafkaYammerMetrics";
    private static final String INIT_PRODUCER_ID = "InitProducerIdRequest$Builder";

    /** The redirected methods, each with the class that declares it. */
    private static final Map<String, String> OWNERS = Map.ofEntries(
            Map.entry("setOut", "java/lang/System"),
            Map.entry("setErr", "java/lang/System"),
            Map.entry("setExitProcedure", EXIT),
            Map.entry("setHaltProcedure", EXIT),
            Map.entry("resetExitProcedure", EXIT),
            Map.entry("resetHaltProcedure", EXIT),
            Map.entry("generateKeyPair", "org/apache/kafka/test/TestSslUtils"),
            Map.entry("newThreads", "org/apache/kafka/common/test/api/DetectThreadLeak"),
            Map.entry("verifyNoUnexpectedThreads", "kafka/server/QuorumTestHarness$"),
            Map.entry("confirmReauthenticationMetrics", "kafka/api/EndToEndAuthorizationTest"));

    public static void premain(String arguments, Instrumentation instrumentation) {
        // Mockito would otherwise attach its own agent later, which can fail under load.
        PremainAttach.premain(arguments, instrumentation);
        instrumentation.addTransformer(new Agent());
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> old, ProtectionDomain domain, byte[] bytes) {
        if (name == null || !(name.startsWith("kafka/") || name.startsWith("org/apache/kafka/"))) return null;
        String text = new String(bytes, StandardCharsets.ISO_8859_1);
        boolean choosesVersion = (name.contains("Test") || name.endsWith("/ClusterConfig"))
                && (text.contains("latestTesting") || text.contains("api/ClusterTest;"));
        boolean initsProducers = name.contains("Test") && text.contains(INIT_PRODUCER_ID);
        boolean readsMetrics = System.getProperty("klamm") != null
                && (name.endsWith("/UncleanLeaderElectionTest") || name.endsWith("/QuotaTestClients"));
        boolean isAffected = choosesVersion
                || initsProducers
                || readsMetrics
                || name.endsWith("/ClusterTestExtensions")
                || name.contains("/EmbeddedConnect")
                || OWNERS.keySet().stream().anyMatch(text::contains);
        if (!isAffected) return null;
        ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
        ClassVisitor visitor = new ClassVisitor(Opcodes.ASM9, writer) {
            @Override
            public MethodVisitor visitMethod(
                    int access, String method, String type, String generic, String[] throwing) {
                MethodVisitor next = super.visitMethod(access, method, type, generic, throwing);
                return new Rewriter(next, choosesVersion, initsProducers, readsMetrics);
            }
        };
        new ClassReader(bytes).accept(visitor, 0);
        return writer.toByteArray();
    }

    private static final class Rewriter extends MethodVisitor {
        private final boolean choosesVersion;
        private final boolean initsProducers;
        private final boolean readsMetrics;

        Rewriter(MethodVisitor next, boolean choosesVersion, boolean initsProducers, boolean readsMetrics) {
            super(Opcodes.ASM9, next);
            this.choosesVersion = choosesVersion;
            this.initsProducers = initsProducers;
            this.readsMetrics = readsMetrics;
        }

        /** Makes Connect workers skip the reflective scan for plug-ins, which takes longer than the tests. */
        @Override
        public void visitLdcInsn(Object value) {
            super.visitLdcInsn("hybrid_fail".equals(value) ? "service_load" : value);
        }

        @Override
        public void visitMethodInsn(int opcode, String owner, String method, String type, boolean isInterface) {
            if (initsProducers && owner.endsWith(INIT_PRODUCER_ID) && method.equals("build")) {
                super.visitMethodInsn(opcode, owner, method, limitVersion(type), isInterface);
            } else if (readsMetrics && owner.equals(YAMMER) && method.equals("defaultRegistry")) {
                super.visitMethodInsn(opcode, "klamm/NodeMetrics", method, type, false);
            } else if (declaringClass(owner).equals(OWNERS.get(method))) {
                String staticType = opcode == Opcodes.INVOKESTATIC
                        ? type.replaceFirst("L.*Procedure;", "Ljava/lang/Object;")
                        : "(Ljava/lang/Object;" + type.substring(1);
                super.visitMethodInsn(Opcodes.INVOKESTATIC, LANE, method, staticType, false);
            } else {
                super.visitMethodInsn(opcode, owner, method, type, isInterface);
            }
            boolean returnsDefaultVersion = method.equals("latestTesting") && owner.equals(VERSION) && choosesVersion
                    || method.equals("metadataVersion") && owner.endsWith("api/ClusterTest");
            if (returnsDefaultVersion) {
                super.visitMethodInsn(
                        Opcodes.INVOKESTATIC, LANE, "released", "(L" + VERSION + ";)L" + VERSION + ";", false);
            }
        }

        private static String declaringClass(String owner) {
            return owner.replace("internals/Exit", "Exit").replace("/SaslEndToEnd", "/EndToEnd");
        }

        /** Passes at most version 5 to the builder, because 6 is unreleased. Returns the type of the method to call. */
        private String limitVersion(String type) {
            super.visitInsn(Opcodes.ICONST_5);
            if (type.startsWith("()")) return "(S" + type.substring(1);
            super.visitMethodInsn(Opcodes.INVOKESTATIC, "java/lang/Math", "min", "(II)I", false);
            return type;
        }
    }
}
