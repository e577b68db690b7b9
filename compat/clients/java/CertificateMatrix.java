import java.io.OutputStream;
import java.math.BigInteger;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPair;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.util.ArrayList;
import java.util.List;
import javax.crypto.spec.SecretKeySpec;

/**
 * Generates certificate chains, host names, stores and protocol settings, and prints whether Kafka's SslFactory accepts each.
 *
 * <p>Usage: CertificateMatrix OUTPUT_DIRECTORY GOLDEN_STORES_DIRECTORY. A case is named GROUP or GROUP.VARIANT.
 */
public final class CertificateMatrix {
    private static final MatrixCase.Expected ACCEPT = MatrixCase.Expected.ACCEPT;
    private static final MatrixCase.Expected REJECT = MatrixCase.Expected.REJECT;
    private static final MatrixCase.Expected VARIES = MatrixCase.Expected.DEPENDS_ON_JAVA_VERSION;
    private static final String SERVER_AUTH = "1.3.6.1.5.5.7.3.1";
    private static final String CLIENT_AUTH = "1.3.6.1.5.5.7.3.2";
    private static final String CODE_SIGNING = "1.3.6.1.5.5.7.3.3";
    private static final String ANY_POLICY = "2.5.29.32.0";
    private static final String UUID = "2.25.329800735698586629295641978511506172918";
    private static final String NO_HOST_CHECK = "ssl.endpoint.identification.algorithm=";

    private final Path output;
    private final Path golden;
    private final TestCertificate root = TestCertificate.root();
    private final TestCertificate node = root.leaf().names(dns("server"));
    private final String[] nodeKeys;
    private final String[] rootTrust;
    private int fileCount;
    /** Whether a server's chain and trusted certificates are also written as PEM files, for the comparison with OpenSSL. */
    private boolean exportsChains;

    private CertificateMatrix(Path output, Path golden) throws Exception {
        this.output = output;
        this.golden = golden;
        nodeKeys = keyStore(node.chain());
        rootTrust = trustStore(List.of(root));
    }

    public static void main(String[] arguments) throws Exception {
        // The minimum, because the default of 200,000 only makes the cases slower.
        System.setProperty("jdk.jceks.iterationCount", "10000");
        CertificateMatrix matrix = new CertificateMatrix(Path.of(arguments[0]), Path.of(arguments[1]));
        matrix.exportsChains = true;
        matrix.paths();
        matrix.policies();
        matrix.nameConstraints();
        matrix.exportsChains = false;
        matrix.anchors();
        matrix.usages();
        matrix.encodings();
        matrix.algorithms();
        matrix.hostNames();
        matrix.stores();
        matrix.goldenStores();
        matrix.protocols();
        matrix.systemProperties();
    }

    private void paths() throws Exception {
        TestCertificate upper = root.intermediate();
        TestCertificate lower = upper.intermediate();
        TestCertificate leaf = lower.leaf();
        chain("direct", ACCEPT, root.leaf());
        chain("two-intermediates", ACCEPT, leaf);
        chain("with-root", ACCEPT, List.of(leaf, lower, upper, root), List.of(root));
        chain("unordered", ACCEPT, List.of(leaf, root, upper, lower), List.of(root));
        chain("unrelated-certificate", ACCEPT, List.of(leaf, node, lower, upper), List.of(root));
        chain("repeated-certificate", ACCEPT, List.of(leaf, lower, lower, upper), List.of(root));
        chain("missing-intermediate", REJECT, List.of(leaf, upper), List.of(root));
        chain("unknown-root", REJECT, leaf.chain(), List.of(new TestCertificate("CN=Other", null).ca()));
        chain("root-with-other-key", REJECT, leaf.chain(), List.of(TestCertificate.root()));
        chain("wrong-signature.leaf", REJECT, lower.leaf().wrongSignature());
        chain("wrong-signature.intermediate", REJECT, root.intermediate().wrongSignature().leaf());
        chain("expired.leaf", REJECT, root.leaf().expired());
        chain("expired.intermediate", REJECT, root.intermediate().expired().leaf());
        chain("not-yet-valid", REJECT, root.leaf().valid("490101000000Z", "491231000000Z"));
        chain("issuer-is-no-ca", REJECT, root.issue("CN=Member").keyUsage(0xff).leaf());
        chain("issuer-is-version-1", REJECT, root.intermediate().version1().leaf());
        chain("ca-as-leaf", ACCEPT, root.intermediate());
        chain("leaf-named-like-root", ACCEPT, root.issue("CN=Root CA"));
        chain("root-key-rollover", ACCEPT, root.issue("CN=Root CA").ca().leaf());
        TestCertificate last = root.issue("CN=Last CA").ca(Der.integer(0));
        chain("path-length.kept", ACCEPT, last.leaf());
        chain("path-length.exceeded", REJECT, last.intermediate().leaf());
        TestCertificate renewed = root.issue("CN=Renewed").ca();
        TestCertificate outdated = root.issue("CN=Renewed").ca().keys(renewed.keys()).expired();
        chain("renewed-intermediate.both-sent", ACCEPT, List.of(renewed.leaf(), outdated, renewed), List.of(root));
        chain("renewed-intermediate.trusted", ACCEPT, List.of(renewed.leaf(), outdated), List.of(renewed));
        TestCertificate deep = root;
        for (int depth = 1; depth <= 10; depth++) {
            deep = deep.intermediate();
            if (depth == 7 || depth == 10) {
                chain("depth." + depth, depth == 7 ? ACCEPT : REJECT, deep.leaf());
            }
            if (depth == 5 || depth == 6) {
                List<TestCertificate> shuffled = deep.leaf().chain();
                shuffled.add(shuffled.remove(1));
                chain("unordered-depth." + depth, depth == 5 ? ACCEPT : REJECT, shuffled, List.of(root));
            }
        }
    }

    private void anchors() throws Exception {
        TestCertificate intermediate = root.intermediate();
        chain("trusted-intermediate", ACCEPT, List.of(intermediate.leaf()), List.of(intermediate));
        chain("two-roots-of-one-name", ACCEPT, node.chain(), List.of(TestCertificate.root(), root, TestCertificate.root()));
        TestCertificate cross = new TestCertificate("CN=Old CA", null).ca().issue("CN=Root CA").ca().keys(root.keys()).expired();
        chain("cross-signed-root", ACCEPT, List.of(node, cross), List.of(root));
        chain("expired-root", ACCEPT, TestCertificate.root().expired().leaf());
        chain("root-path-length", ACCEPT, new TestCertificate("CN=R", null).ca(Der.integer(0)).intermediate().leaf());
        chain("root-is-no-ca", REJECT, new TestCertificate("CN=Member", null).names(dns("a")).leaf());
        chain("root-critical-extension", ACCEPT, TestCertificate.root().extension("1.2.3.4", true, Der.NULL).leaf());
        chain("self-signed", ACCEPT, new TestCertificate("CN=Self", null));
        chain("self-signed.expired", ACCEPT, new TestCertificate("CN=Self", null).expired());
        chain("self-signed.other-purpose", ACCEPT, new TestCertificate("CN=Self", null).purposes(CODE_SIGNING));
        chain("self-signed.ca", ACCEPT, TestCertificate.root());
        chain("self-signed.version-1", ACCEPT, new TestCertificate("CN=Self", null).version1());
        chain("self-signed.other-key", REJECT, List.of(TestCertificate.root()), List.of(root));
        testCase("trusted-leaf").server(nodeKeys).client(trustStore(List.of(node))).run(ACCEPT);
        chain("version-1.leaf", ACCEPT, root.leaf().version1());
        chain("version-1.below-intermediate", ACCEPT, intermediate.leaf().version1());
        chain("version-1.root", ACCEPT, TestCertificate.root().version1().leaf());
        chain("version-1.expired", REJECT, root.leaf().version1().expired());
        TestCertificate identified = TestCertificate.root().serialNumber(BigInteger.TEN).extension("2.5.29.14", false, Der.text(4, "id"));
        byte[] issuerName = Der.element(0xa1, TestCertificate.directory("CN=Root CA"));
        for (String id : List.of("id", "other")) {
            for (byte serial = 10; serial <= 11; serial++) {
                byte[] reference = Der.sequence(Der.text(0x80, id), issuerName, Der.element(0x82, new byte[] {serial}));
                TestCertificate leaf = identified.leaf().extension("2.5.29.35", false, reference);
                chain("authority-key." + id + "-" + serial, id.equals("id") && serial == 10 ? ACCEPT : REJECT, leaf);
            }
        }
        TestCertificate lowerCase = new TestCertificate("CN=root  ca", null).ca().keys(root.keys());
        chain("issuer-name-in-other-case", ACCEPT, node.chain(), List.of(lowerCase));
    }

    private void usages() throws Exception {
        int signature = TestCertificate.DIGITAL_SIGNATURE;
        chain("key-usage.signature", ACCEPT, root.leaf().keyUsage(signature));
        chain("key-usage.encipherment", REJECT, root.leaf().keyUsage(TestCertificate.KEY_ENCIPHERMENT));
        chain("key-usage.not-critical", REJECT, root.leaf().extension("2.5.29.15", false, Der.flags(0x40)));
        chain("key-usage.intermediate-signs", ACCEPT, root.intermediate().keyUsage(TestCertificate.KEY_CERT_SIGN).leaf());
        chain("key-usage.intermediate-must-not-sign", REJECT, root.intermediate().keyUsage(signature).leaf());
        chain("key-usage.root-must-not-sign", REJECT, TestCertificate.root().keyUsage(signature).leaf());
        chain("purpose.both", ACCEPT, root.leaf().purposes(SERVER_AUTH, CLIENT_AUTH));
        chain("purpose.any", ACCEPT, root.leaf().purposes("2.5.29.37.0"));
        chain("purpose.code-signing", REJECT, root.leaf().purposes(CODE_SIGNING));
        chain("purpose.of-intermediate", ACCEPT, root.intermediate().purposes(CODE_SIGNING).leaf());
        chain("purpose.beside-uuid", ACCEPT, root.leaf().purposes(UUID, SERVER_AUTH, CLIENT_AUTH));
        oneRole("purpose.server-auth", true, root.leaf().purposes(SERVER_AUTH));
        oneRole("purpose.client-auth", false, root.leaf().purposes(CLIENT_AUTH));
        oneRole("purpose.gated-cryptography", true, root.leaf().purposes("1.3.6.1.4.1.311.10.3.3"));
        String netscape = "2.16.840.1.113730.1.1";
        oneRole("netscape.server", true, root.leaf().extension(netscape, false, Der.flags(0x40)));
        oneRole("netscape.client", false, root.leaf().extension(netscape, false, Der.flags(0x80)));
        chain("netscape.critical", REJECT, root.leaf().extension(netscape, true, Der.flags(0xc0)));
    }

    private void encodings() throws Exception {
        chain("unknown-extension", ACCEPT, root.leaf().extension(UUID, false, Der.NULL).extension("2.999.1", false, new byte[3]));
        chain("unknown-extension.critical", REJECT, root.leaf().extension(UUID, true, Der.NULL));
        chain("unknown-extension.intermediate", REJECT, root.intermediate().extension("1.2.3.4", true, Der.NULL).leaf());
        chain("critical-key-identifier", REJECT, root.leaf().extension("2.5.29.14", true, Der.text(4, "id")));
        chain("repeated-extension", REJECT, root.leaf().names(dns("a")).names(dns("b")));
        chain("serial-number.long", ACCEPT, root.leaf().serialNumber(BigInteger.ONE.shiftLeft(250)));
        chain("serial-number.negative", ACCEPT, root.leaf().serialNumber(BigInteger.valueOf(-5)));
        chain("serial-number.zero", ACCEPT, root.leaf().serialNumber(BigInteger.ZERO));
        chain("valid-from-1960-to-9999", ACCEPT, root.leaf().valid("600101000000Z", "99991231235959Z"));
        chain("subject.empty", ACCEPT, root.issue("").extension("2.5.29.17", true, Der.sequence(dns("a"))));
        chain("subject.multi-valued", ACCEPT, root.issue("CN=a+OU=b+O=c,DC=d").ca().issue("CN=\u00e4+UID=b,EMAILADDRESS=a@b"));
        chain("subject.unusual-types", ACCEPT, root.issue("CN=#1c0400000061,O=#1e020061,OU=#140161").ca().issue(UUID + "=#0c0161"));
        chain("alternative-name.not-ascii", ACCEPT, root.leaf().names(dns("\u00e4.example"), dns("a")));
        chain("alternative-name.other-name", ACCEPT, root.leaf().names(otherName("a"), Der.text(0x86, "spiffe://a/b")));
        chain("malformed-policies", ACCEPT, root.leaf().extension("2.5.29.32", false, Der.NULL));
        chain("malformed-policies.critical", REJECT, root.leaf().extension("2.5.29.32", true, Der.NULL));
        chain("malformed-restriction", VARIES, root.leaf().extension("2.5.29.15", false, Der.NULL));
    }

    private void policies() throws Exception {
        String first = "1.3.6.1.4.1.1.1";
        String second = "1.3.6.1.4.1.1.2";
        byte[] statement = Der.sequence(Der.oid("1.3.6.1.5.5.7.2.1"), Der.text(0x16, "https://ca.example"));
        chain("policy.critical", ACCEPT, root.intermediate().policy(true, first).leaf().policy(true, first));
        chain("policy.different", ACCEPT, root.intermediate().policy(true, first).leaf().policy(true, second));
        chain("policy.qualifier", ACCEPT, root.leaf().policy(false, first, statement));
        chain("policy.critical-qualifier", REJECT, root.leaf().policy(true, first, statement));
        chain("policy.critical-qualifier-of-any", ACCEPT, root.leaf().policy(true, ANY_POLICY, statement));
        chain("policy.critical-qualifier-no-tree", ACCEPT, root.intermediate().leaf().policy(true, first, statement));
        chain("policy.critical-qualifier-in-tree", REJECT, root.intermediate().policy(false, first).leaf().policy(true, first, statement));
        TestCertificate strict = root.intermediate().policy(false, first).requirePolicy();
        chain("required-policy.present", ACCEPT, strict.leaf().policy(false, first));
        chain("required-policy.any", ACCEPT, strict.leaf().policy(false, ANY_POLICY));
        chain("required-policy.missing", REJECT, strict.leaf());
        chain("required-policy.different", REJECT, strict.leaf().policy(false, second));
        TestCertificate byUuid = root.intermediate().policy(true, UUID).requirePolicy();
        chain("required-policy.uuid", ACCEPT, byUuid.leaf().policy(true, UUID));
        chain("required-policy.other-uuid", REJECT, byUuid.leaf().policy(true, UUID + "1"));
        byte[] mapping = Der.sequence(Der.sequence(Der.oid(first), Der.oid(second)));
        TestCertificate mapper = root.intermediate().policy(false, first).requirePolicy().extension("2.5.29.33", true, mapping);
        chain("mapped-policy.new", ACCEPT, mapper.leaf().policy(false, second));
        chain("mapped-policy.old", REJECT, mapper.leaf().policy(false, first));
        TestCertificate noAny = root.intermediate().policy(false, first).requirePolicy().extension("2.5.29.54", true, Der.integer(0));
        chain("inhibit-any-policy.named", ACCEPT, noAny.leaf().policy(false, first));
        chain("inhibit-any-policy.any", REJECT, noAny.leaf().policy(false, ANY_POLICY));
    }

    private void nameConstraints() throws Exception {
        constraint("dns", dns("a.example"), dns("x.a.example"), dns("xa.example"));
        constraint("wildcard", dns("a.example"), dns("*.a.example"), dns("*.b.example"));
        constraint("uri", Der.text(0x86, "a.example"), Der.text(0x86, "spiffe://a.example/x"), Der.text(0x86, "spiffe://b.example/x"));
        constraint("uri-domain", Der.text(0x86, ".example"), Der.text(0x86, "https://u@a.example:1/"), Der.text(0x86, "https://a.test"));
        constraint("email", Der.text(0x81, "a.example"), Der.text(0x81, "x@a.example"), Der.text(0x81, "x@b.example"));
        constraint("ip", ip("10.0.0.0", "255.0.0.0"), ip("10.1.2.3"), ip("11.1.2.3"));
        TestCertificate byDirectory = root.intermediate().permit(TestCertificate.directory("O=Shop"));
        chain("directory-constraint.inside", ACCEPT, byDirectory.issue("CN=a b,O=shop"));
        chain("directory-constraint.outside", REJECT, byDirectory.issue("CN=a b,O=Bank"));
        chain("directory-constraint.version-1", REJECT, byDirectory.issue("CN=a b,O=Bank").version1());
        chain("directory-constraint.intermediate", REJECT, byDirectory.intermediate().issue("CN=a b,O=Shop"));
        chain("directory-constraint.excluded", REJECT, root.intermediate().exclude(TestCertificate.directory("O=Shop")).issue("CN=a b,O=Shop"));
        TestCertificate byDns = root.intermediate().permit(dns("a.example"));
        chain("common-name-constraint.inside", ACCEPT, byDns.issue("CN=x.a.example"));
        chain("common-name-constraint.outside", REJECT, byDns.issue("CN=admin"));
        chain("common-name-constraint.beside-dns", ACCEPT, byDns.issue("CN=admin").names(dns("a.example")));
        chain("common-name-constraint.beside-ip", REJECT, byDns.issue("CN=admin").names(ip("10.0.0.1")));
        chain("common-name-constraint.no-host", ACCEPT, byDns.issue("CN=an_admin"));
        TestCertificate byIp = root.intermediate().permit(ip("10.0.0.0", "255.0.0.0"));
        chain("common-name-constraint.ip", REJECT, byIp.issue("CN=11.0.0.1"));
        TestCertificate narrower = byIp.intermediate().permit(ip("10.1.0.0", "255.255.0.0"));
        chain("nested-constraints.inside", ACCEPT, narrower.leaf().names(ip("10.1.0.1")));
        chain("nested-constraints.outside", REJECT, narrower.leaf().names(ip("10.2.0.1")));
        chain("nested-constraints.widened", REJECT, byDns.intermediate().permit(dns("example")).leaf().names(dns("b.example")));
        chain("other-name-constraint.unused", ACCEPT, root.intermediate().permit(otherName("a")).leaf().names(dns("a")));
        chain("other-name-constraint.used", REJECT, root.intermediate().permit(otherName("a")).leaf().names(otherName("b")));
        chain("root-constraints.kept", ACCEPT, TestCertificate.root().permit(TestCertificate.directory("O=Shop")).issue("CN=a,O=Shop"));
        chain("root-constraints.common-name", ACCEPT, TestCertificate.root().permit(dns("a.example")).issue("CN=admin"));
        chain("root-constraints-violated", ACCEPT, TestCertificate.root().permit(dns("a.example")).leaf().names(dns("b.example")));
    }

    private void algorithms() throws Exception {
        KeyPair rsa = TestCertificate.generateKeys("RSA", 2048);
        KeyPair pss = TestCertificate.generateKeys("RSASSA-PSS", 2048);
        TestCertificate rsaRoot = TestCertificate.root().keys(rsa);
        TestCertificate pssRoot = TestCertificate.root().keys(pss).pss(32);
        bothVersions("rsa", ACCEPT, root.leaf().keys(rsa));
        bothVersions("p256", ACCEPT, rsaRoot.leaf());
        bothVersions("p384", ACCEPT, root.leaf().hash("SHA384").keys(TestCertificate.generateKeys("EC", 384)));
        bothVersions("ed25519", ACCEPT, root.leaf().keys(TestCertificate.generateKeys("Ed25519", 255)));
        chain("p521", ACCEPT, root.intermediate().keys(TestCertificate.generateKeys("EC", 521)).leaf().hash("SHA512"));
        chain("ed25519-issuer", ACCEPT, root.intermediate().keys(TestCertificate.generateKeys("Ed25519", 255)).leaf());
        chain("sha512", ACCEPT, rsaRoot.leaf().hash("SHA512"));
        for (int salt : new int[] {0, 20, 32, 222}) {
            chain("pss-signature.salt-" + salt, ACCEPT, rsaRoot.leaf().pss(salt));
            chain("pss-signature.wrong-" + salt, REJECT, rsaRoot.leaf().pss(salt).wrongSignature());
        }
        chain("pss-signature.sha384", ACCEPT, rsaRoot.leaf().hash("SHA384").pss(48));
        chain("pss-signature.2049-bits", ACCEPT, TestCertificate.root().keys(TestCertificate.generateKeys("RSA", 2049)).leaf().pss(64));
        chain("pss-issuer", ACCEPT, pssRoot.leaf().pss(32));
        TestCertificate pssLeaf = pssRoot.leaf().pss(222).keys(pss);
        chain("pss-key", ACCEPT, pssLeaf);
        chain("pss-key-with-tls12", ACCEPT, pssLeaf.chain(), List.of(pssRoot), "ssl.enabled.protocols=TLSv1.2");
        chain("md5", REJECT, rsaRoot.leaf().hash("MD5"));
        chain("sha1.rsa", VARIES, rsaRoot.leaf().hash("SHA1"));
        chain("sha1.ecdsa", VARIES, root.leaf().hash("SHA1"));
        chain("sha1-root", ACCEPT, TestCertificate.root().hash("SHA1").leaf());
        chain("sha224", VARIES, root.leaf().hash("SHA224"));
        KeyPair small = TestCertificate.generateKeys("RSA", 1024);
        chain("rsa-1024.leaf", VARIES, root.leaf().keys(small));
        chain("rsa-1024.issuer", VARIES, TestCertificate.root().keys(small).leaf());
        chain("rsa-1024.pss", VARIES, TestCertificate.root().keys(small).leaf().pss(20));
        chain("rsa-512", REJECT, root.intermediate().keys(TestCertificate.generateKeys("RSA", 512)).leaf());
        chain("ed448", ACCEPT, root.leaf().keys(TestCertificate.generateKeys("Ed448", 448)));
    }

    private void hostNames() throws Exception {
        String[] accepted = {
            "a.example a.example", "A.Example a.exAMPLE", "*.kafka-headless kafka-0.kafka-headless", "kafka-*.a.b kafka-12.a.b",
            "*-0.a.b kafka-0.a.b", "k*a*0.a.b kafka-0.a.b", "kafka*.a.b kafka.a.b", "*.a.b 1.a.b", "xn--4ca.example xn--4ca.example"};
        String[] rejected = {
            "a.example b.example", "*.a.b a.b", "*.b x.a.b", "* kafka", "kafka-* kafka-0", "a.* a.b", "kafka-*.a.b broker-0.a.b",
            "ab*ba.c aba.c", "kafka_0 kafka_0", "*.a.b kafka_0.a.b", "a.example. a.example", "10.0.0.1 10.0.0.1", "a.example.evil a.example"};
        int count = 0;
        for (String[] pairs : List.of(accepted, rejected)) {
            for (String pair : pairs) {
                String[] names = pair.split(" ");
                MatrixCase.Expected expected = pairs == accepted ? ACCEPT : REJECT;
                host("dns-name." + ++count, expected, root.leaf().names(dns("other"), dns(names[0])), names[1]);
                host("common-name." + count, expected, root.issue("CN=" + names[0]), names[1]);
            }
        }
        host("inner-wildcard", VARIES, root.leaf().names(dns("a.*.c")), "a.b.c");
        host("common-name.beside-dns", REJECT, root.issue("CN=a").names(dns("b")), "a");
        host("common-name.beside-ip", ACCEPT, root.issue("CN=a").names(ip("10.0.0.1")), "a");
        host("common-name.last", ACCEPT, root.issue("CN=a,CN=b"), "a");
        host("common-name.first", REJECT, root.issue("CN=a,CN=b"), "b");
        host("common-name.inside-value", REJECT, root.issue("O=x\\,CN=a"), "a");
        host("common-name.multi-valued", ACCEPT, root.issue("CN=a+C=b"), "a");
        host("common-name.bmp", ACCEPT, root.issue("CN=#1e020061"), "a");
        host("common-name.version-1", ACCEPT, root.issue("CN=a").version1(), "a");
        host("ip.version-4", ACCEPT, root.leaf().names(dns("a"), ip("10.0.0.1")), "10.0.0.1");
        host("ip.version-6", ACCEPT, root.leaf().names(ip("fd00:0:0:0:0:0:0:1")), "fd00::1");
        host("ip.mapped", ACCEPT, root.leaf().names(ip("10.0.0.1")), "::ffff:10.0.0.1");
        host("ip.other", REJECT, root.leaf().names(ip("10.0.0.1")), "10.0.0.2");
        testCase("trusted-leaf.other-host").server(nodeKeys).client(trustStore(List.of(node))).host("other").run(REJECT);
    }

    private void stores() throws Exception {
        for (String type : List.of("JKS", "JCEKS", "PKCS12")) {
            Path shared = javaStore(type, "secret", "other1", node.chain(), root);
            String[] keys = settings("keystore", shared, type, "secret");
            String[] trust = settings("truststore", shared, type, "secret");
            String name = type.toLowerCase(java.util.Locale.ROOT);
            testCase(name + ".keys-and-trust").server(keys).server("ssl.key.password=other1").client(trust).run(ACCEPT);
            testCase(name + ".no-key-password").server(keys).client(rootTrust).run(REJECT);
            testCase(name + ".wrong-password").server(nodeKeys).client(trust).client("ssl.truststore.password=wrong").run(REJECT);
            testCase(name + ".trust-without-password").server(nodeKeys).client(trust[0], trust[1]).run(type.equals("PKCS12") ? REJECT : ACCEPT);
            testCase(name + ".declared-jks").server(nodeKeys).client(trust).client("ssl.truststore.type=JKS").run(type.equals("JCEKS") ? REJECT : ACCEPT);
            Path keyOnly = javaStore(type, "secret", "secret", List.of(node, root), null);
            String[] keyAsTrust = settings("truststore", keyOnly, type, "secret");
            testCase(name + ".trusts-own-certificate").server(nodeKeys).client(keyAsTrust).run(ACCEPT);
            testCase(name + ".does-not-trust-own-ca").server(keyStore(root.leaf().chain())).client(keyAsTrust).client(NO_HOST_CHECK).run(REJECT);
            Path open = javaStore(type, "", "", node.chain(), root);
            testCase(name + ".empty-password").server(settings("keystore", open, type, "")).client(settings("truststore", open, type, "")).run(ACCEPT);
            byte[] bytes = Files.readAllBytes(shared);
            bytes[bytes.length / 2] ^= 1;
            testCase(name + ".corrupt").server(nodeKeys).client(settings("truststore", Files.write(newFile(), bytes), type, "secret")).run(REJECT);
        }
        Path pem = Files.writeString(newFile(), pem(List.of(node)) + TestCertificate.pem("PRIVATE KEY", root.keys().getPrivate().getEncoded()));
        testCase("key-of-other-certificate").server("ssl.keystore.type=PEM", "ssl.keystore.location=" + pem).client(rootTrust).run(REJECT);
        testCase("client-without-key").server(nodeKeys).server(rootTrust).server("ssl.client.auth=required").client(rootTrust).run(REJECT);
    }

    /** Stores that OpenSSL and Bouncy Castle wrote. */
    private void goldenStores() throws Exception {
        String[] trust = {"ssl.truststore.type=PEM", "ssl.truststore.location=" + golden.resolve("node.pem"), NO_HOST_CHECK};
        for (String file : List.of("openssl", "legacy", "bouncy-castle", "no-mac", "empty-password", "empty-password-legacy")) {
            String[] keys = settings("keystore", golden.resolve(file + ".p12"), "PKCS12", file.startsWith("empty") ? "" : "secret");
            testCase("golden." + file).server(keys).client(trust).run(ACCEPT);
        }
        for (String file : List.of("all", "all-3des", "all-md5-des")) {
            MatrixCase pem = testCase("golden." + file).server("ssl.keystore.type=PEM", "ssl.keystore.location=" + golden.resolve(file + ".pem"));
            (file.equals("all") ? pem : pem.server("ssl.key.password=secret")).client(trust).run(ACCEPT);
        }
    }

    private void protocols() throws Exception {
        String gcm = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
        String cbc = "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA384";
        plainCase("protocols.obsolete-beside-supported").server("ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1").run(ACCEPT);
        plainCase("protocols.only-obsolete").server("ssl.enabled.protocols=TLSv1.1").run(REJECT);
        plainCase("protocols.disjoint").server("ssl.enabled.protocols=TLSv1.2").client("ssl.enabled.protocols=TLSv1.3").run(REJECT);
        plainCase("protocols.from-context").server("ssl.enabled.protocols=TLSv1.3").client("ssl.enabled.protocols=", "ssl.protocol=TLSv1.2").run(REJECT);
        plainCase("suites.obsolete-beside-supported").server("ssl.cipher.suites=" + cbc + "," + gcm).run(ACCEPT);
        plainCase("obsolete-suites").server("ssl.cipher.suites=" + cbc).run(ACCEPT);
        MatrixCase foreign = plainCase("optional-foreign-certificate").server(rootTrust).server("ssl.client.auth=requested");
        foreign.client(keyStore(new TestCertificate("CN=Other", null).ca().leaf().chain())).run(ACCEPT);
    }

    private void systemProperties() throws Exception {
        String store = "-Djavax.net.ssl.trustStore=" + javaStore("PKCS12", "secret", null, null, root);
        String password = "-Djavax.net.ssl.trustStorePassword=secret";
        testCase("property.trust-store").server(nodeKeys).server("ssl.client.auth=required").client(nodeKeys).jvmOptions(store, password).run(ACCEPT);
        String keys = "-Djavax.net.ssl.keyStore=" + javaStore("PKCS12", "secret", "secret", node.chain(), null);
        MatrixCase anonymous = plainCase("property.key-store-is-unused").server(rootTrust).server("ssl.client.auth=required");
        anonymous.jvmOptions(keys, "-Djavax.net.ssl.keyStorePassword=secret").run(REJECT);
        String[] disjoint = {
            "-Djdk.tls.client.protocols=TLSv1.2", "-Djdk.tls.server.protocols=TLSv1.3",
            "-Djdk.tls.client.cipherSuites=TLS_AES_128_GCM_SHA256", "-Djdk.tls.server.cipherSuites=TLS_AES_256_GCM_SHA384"};
        String suite = "ssl.cipher.suites=TLS_AES_128_GCM_SHA256";
        plainCase("property.suites").jvmOptions(disjoint).run(REJECT);
        plainCase("property.overridden").server(suite).jvmOptions(disjoint).run(ACCEPT);
        String[] unset = {"ssl.enabled.protocols=", "ssl.protocol=TLS"};
        plainCase("property.protocols").server(unset).client(unset).jvmOptions(disjoint[0], disjoint[1]).run(REJECT);
    }

    private void constraint(String name, byte[] subtree, byte[] inside, byte[] outside) throws Exception {
        TestCertificate permitting = root.intermediate().permit(subtree);
        TestCertificate excluding = root.intermediate().exclude(subtree);
        chain(name + "-constraint.permitted", ACCEPT, permitting.leaf().names(inside));
        chain(name + "-constraint.not-permitted", REJECT, permitting.leaf().names(inside, outside));
        chain(name + "-constraint.excluded", REJECT, excluding.leaf().names(outside, inside));
        chain(name + "-constraint.not-excluded", ACCEPT, excluding.leaf().names(outside));
    }

    private void bothVersions(String name, MatrixCase.Expected expected, TestCertificate leaf) throws Exception {
        chain(name, expected, leaf);
        chain(name + ".tls12", expected, leaf.chain(), List.of(leaf.anchor()), "ssl.enabled.protocols=TLSv1.2");
    }

    private void chain(String name, MatrixCase.Expected expected, TestCertificate leaf) throws Exception {
        chain(name, expected, leaf.chain(), List.of(leaf.anchor()));
    }

    /** Presents a chain as the server's and as the client's. */
    private void chain(String name, MatrixCase.Expected expected, List<TestCertificate> sent, List<TestCertificate> trusted, String... more)
            throws Exception {
        String[] keys = keyStore(sent);
        String[] trust = trustStore(trusted);
        asServer(name, keys, trust).server(more).run(expected);
        asClient(name, keys, trust).server(more).run(expected);
        if (exportsChains) {
            Path directory = output.resolve(name + ".as-server");
            Files.writeString(directory.resolve("chain.pem"), pem(sent));
            Files.writeString(directory.resolve("trusted.pem"), pem(trusted));
        }
    }

    private void oneRole(String name, boolean isServer, TestCertificate leaf) throws Exception {
        String[] keys = keyStore(leaf.chain());
        asServer(name, keys, rootTrust).run(isServer ? ACCEPT : REJECT);
        asClient(name, keys, rootTrust).run(isServer ? REJECT : ACCEPT);
    }

    private MatrixCase asServer(String name, String[] keys, String[] trust) throws Exception {
        return testCase(name + ".as-server").server(keys).client(trust).client(NO_HOST_CHECK);
    }

    private MatrixCase asClient(String name, String[] keys, String[] trust) throws Exception {
        return plainCase(name + ".as-client").server(trust).server("ssl.client.auth=required").client(keys);
    }

    private void host(String name, MatrixCase.Expected expected, TestCertificate leaf, String host) throws Exception {
        testCase(name).server(keyStore(leaf.chain())).client(rootTrust).host(host).run(expected);
    }

    /** Returns a case that succeeds unless further settings prevent it. */
    private MatrixCase plainCase(String name) throws Exception {
        return testCase(name).server(nodeKeys).client(rootTrust);
    }

    private MatrixCase testCase(String name) throws Exception {
        return new MatrixCase(output.resolve(name));
    }

    /** Uses JKS, which keeps any order of certificates, or PEM if Java cannot parse the certificate. */
    private String[] keyStore(List<TestCertificate> chain) throws Exception {
        if (chain.get(0).isParsable()) {
            return settings("keystore", javaStore("JKS", "secret", "secret", chain, null), "JKS", "secret");
        }
        String key = TestCertificate.pem("PRIVATE KEY", chain.get(0).keys().getPrivate().getEncoded());
        return new String[] {"ssl.keystore.type=PEM", "ssl.keystore.key=" + key, "ssl.keystore.certificate.chain=" + pem(chain)};
    }

    private static String[] trustStore(List<TestCertificate> trusted) throws Exception {
        return new String[] {"ssl.truststore.type=PEM", "ssl.truststore.certificates=" + pem(trusted)};
    }

    private static String pem(List<TestCertificate> certificates) throws Exception {
        StringBuilder text = new StringBuilder();
        for (TestCertificate certificate : certificates) {
            text.append(TestCertificate.pem("CERTIFICATE", certificate.encoded()));
        }
        return text.toString();
    }

    /** Writes a store with an optional key and an optional trusted certificate. A JCEKS store also gets a secret key. */
    private Path javaStore(String type, String password, String keyPassword, List<TestCertificate> chain, TestCertificate trusted)
            throws Exception {
        KeyStore store = KeyStore.getInstance(type);
        store.load(null, null);
        if (chain != null) {
            List<Certificate> parsed = new ArrayList<>();
            for (TestCertificate certificate : chain) {
                parsed.add(certificate.parsed());
            }
            store.setKeyEntry("node", chain.get(0).keys().getPrivate(), keyPassword.toCharArray(), parsed.toArray(Certificate[]::new));
        }
        if (type.equals("JCEKS")) {
            store.setKeyEntry("secret", new SecretKeySpec(new byte[16], "AES"), keyPassword.toCharArray(), null);
        }
        if (trusted != null) {
            store.setCertificateEntry("ca", trusted.parsed());
        }
        Path file = newFile();
        try (OutputStream out = Files.newOutputStream(file)) {
            store.store(out, password.toCharArray());
        }
        return file;
    }

    private static String[] settings(String store, Path file, String type, String password) {
        String prefix = "ssl." + store;
        return new String[] {prefix + ".location=" + file, prefix + ".type=" + type, prefix + ".password=" + password};
    }

    private Path newFile() {
        return output.resolve("store-" + ++fileCount);
    }

    private static byte[] dns(String name) {
        return TestCertificate.dns(name);
    }

    private static byte[] ip(String... literals) throws Exception {
        return TestCertificate.ip(literals);
    }

    private static byte[] otherName(String value) {
        return Der.element(0xa0, Der.oid("1.3.6.1.4.1.311.20.2.3"), Der.element(0xa0, Der.text(0x0c, value)));
    }
}
