package klamm.junit;

import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;

/** Resolves a {@link KlammCluster} parameter with the cluster of the closest {@link KlammTest}. */
final class KlammExtension implements ParameterResolver, BeforeEachCallback {
    private static final String SPRING_EXTENSION = "org.springframework.test.context.junit.jupiter.SpringExtension";

    @Override
    public void beforeEach(ExtensionContext context) {
        if (usesSpring(context) && findAnnotation(context).isPresent()) {
            throw new KlammException("Spring does not use the cluster of a method; move @KlammTest to the class");
        }
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        // JUnit rejects a parameter that two extensions support, such as one with @Autowired.
        return parameter.getParameter().getType() == KlammCluster.class
                && !(usesSpring(context) && SpringSupport.resolves(parameter, context));
    }

    @Override
    public KlammCluster resolveParameter(ParameterContext parameter, ExtensionContext context) {
        ExtensionContext owner = context;
        while (findAnnotation(owner).isEmpty()) {
            owner = owner.getParent().orElseThrow();
        }
        if (usesSpring(context)) {
            return SpringSupport.findCluster(context);
        }
        KlammTest annotation = findAnnotation(owner).orElseThrow();
        // The store closes the cluster. A lookup also searches the enclosing contexts, so the key names the owner.
        return owner.getStore(ExtensionContext.Namespace.create(KlammExtension.class))
                .computeIfAbsent(owner.getUniqueId(), _ -> KlammCluster.start(annotation), KlammCluster.class);
    }

    private static Optional<KlammTest> findAnnotation(ExtensionContext context) {
        // Each run of a parameterized or repeated test has the same element as its parent, and gets its own cluster.
        return AnnotationSupport.findAnnotation(context.getElement(), KlammTest.class);
    }

    /** Compares class names, because Spring may be missing from the class path. */
    private static boolean usesSpring(ExtensionContext context) {
        List<ExtendWith> annotations = AnnotationSupport.findRepeatableAnnotations(context.getElement(), ExtendWith.class);
        return annotations.stream()
                        .flatMap(annotation -> Arrays.stream(annotation.value()))
                        .anyMatch(extension -> extension.getName().equals(SPRING_EXTENSION))
                || context.getParent().filter(KlammExtension::usesSpring).isPresent();
    }
}
