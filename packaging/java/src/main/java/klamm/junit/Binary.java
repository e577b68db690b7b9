package klamm.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Optional;

/** Locates the klamm binary. The one in the platform's jar is unpacked once into the user's cache directory. */
final class Binary {
    static final String ALTERNATIVES =
            "Run Klamm's container image with Testcontainers, or build klamm and set KLAMM_BIN to its path.";

    private Binary() {}

    static String find() {
        return readVariable("KLAMM_BIN").orElseGet(() -> unpack(selectArtifact()).toString());
    }

    private static String selectArtifact() {
        String platform = System.getProperty("os.name") + " on " + System.getProperty("os.arch");
        return switch (platform) {
            case "Linux on amd64" -> "klamm-linux-x86_64";
            case "Linux on aarch64" -> "klamm-linux-aarch64";
            default -> throw new KlammException("Klamm has no binary for " + platform + ". " + ALTERNATIVES);
        };
    }

    private static synchronized Path unpack(String artifact) {
        Path cache = readVariable("XDG_CACHE_HOME").map(Path::of).orElse(Path.of(System.getProperty("user.home"), ".cache"));
        try (InputStream hash = openResource(artifact, "sha256")) {
            Path binary = cache.resolve("klamm", new String(hash.readAllBytes(), UTF_8), "klamm");
            if (!Files.isExecutable(binary)) {
                write(artifact, binary);
            }
            return binary;
        } catch (IOException error) {
            String remedy = "; set XDG_CACHE_HOME to a writable directory";
            throw new KlammException("cannot unpack the klamm binary into " + cache + remedy, error);
        }
    }

    private static void write(String artifact, Path binary) throws IOException {
        Files.createDirectories(binary.getParent());
        // The lock excludes other JVMs. The next run overwrites the partial file of a killed one.
        Path partial = binary.resolveSibling("partial");
        try (var lock = FileChannel.open(binary.resolveSibling("lock"), StandardOpenOption.CREATE, StandardOpenOption.WRITE);
                var _ = lock.lock();
                InputStream content = openResource(artifact, "bin/klamm")) {
            if (!Files.isExecutable(binary)) {
                Files.copy(content, partial, StandardCopyOption.REPLACE_EXISTING);
                Files.setPosixFilePermissions(partial, PosixFilePermissions.fromString("rwxr-xr-x"));
                Files.move(partial, binary, StandardCopyOption.ATOMIC_MOVE);
            }
        }
    }

    private static InputStream openResource(String artifact, String name) {
        InputStream content = Binary.class.getResourceAsStream("/" + artifact + "/" + name);
        if (content == null) {
            throw new KlammException("the klamm binary is missing. Add the test dependency klamm:" + artifact + ".");
        }
        return content;
    }

    private static Optional<String> readVariable(String name) {
        return Optional.ofNullable(System.getenv(name)).filter(value -> !value.isEmpty());
    }
}
