package klamm.junit;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Provides a {@link KlammCluster} to the parameters of that type. The tests of an annotated class share one cluster, and an
 * annotated method has its own.
 *
 * <p>On a Spring test class, the cluster is a bean that lives as long as the application context. It sets
 * {@code spring.kafka.bootstrap-servers} and {@code spring.kafka.properties.schema.registry.url}.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.TYPE, ElementType.METHOD})
@ExtendWith(KlammExtension.class)
public @interface KlammTest {
    /** The number of nodes. Three nodes survive the loss of one. */
    int nodes() default 1;

    /** The topics to create. Each is a name, or a name and a partition count such as {@code orders:3}. */
    String[] topics() default {};

    /** Broker properties for all nodes, each as {@code key=value}. */
    String[] settings() default {};
}
