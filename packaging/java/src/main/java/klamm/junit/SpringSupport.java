package klamm.junit;

import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContextAnnotationUtils;
import org.springframework.test.context.junit.jupiter.SpringExtension;

/**
 * Adds a cluster to the application context of a Spring test. Spring reuses a context for later test classes, so the context
 * must own the cluster.
 */
final class SpringSupport implements ContextCustomizerFactory {
    private static final String NAME = "klammCluster";

    @Override
    public ContextCustomizer createContextCustomizer(Class<?> testClass, List<ContextConfigurationAttributes> attributes) {
        KlammTest annotation = TestContextAnnotationUtils.findMergedAnnotation(testClass, KlammTest.class);
        return annotation == null ? null : new Customizer(annotation);
    }

    static boolean resolves(ParameterContext parameter, ExtensionContext context) {
        return new SpringExtension().supportsParameter(parameter, context);
    }

    static KlammCluster findCluster(ExtensionContext context) {
        return SpringExtension.getApplicationContext(context).getBean(NAME, KlammCluster.class);
    }

    private static List<String> resolve(ConfigurableApplicationContext context, String[] texts) {
        return Arrays.stream(texts).map(context.getEnvironment()::resolvePlaceholders).toList();
    }

    /** Part of the key of Spring's context cache, so only classes with equal annotations share a cluster. */
    private record Customizer(KlammTest annotation) implements ContextCustomizer {
        @Override
        public void customizeContext(ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
            KlammCluster cluster = KlammCluster.start(
                    annotation.nodes(), resolve(context, annotation.topics()), resolve(context, annotation.settings()));
            // Spring destroys beans in reverse order, so the cluster outlives the application's clients.
            var beans = (DefaultSingletonBeanRegistry) context.getBeanFactory();
            beans.registerSingleton(NAME, cluster);
            beans.registerDisposableBean(NAME, cluster::close);

            Map<String, Object> properties = new HashMap<>();
            properties.put("spring.kafka.bootstrap-servers", cluster.bootstrapServers());
            // Tests that were written for EmbeddedKafka refer to this property.
            properties.put("spring.embedded.kafka.brokers", cluster.bootstrapServers());
            if (cluster.hasSchemaRegistry()) {
                properties.put("spring.kafka.properties.schema.registry.url", cluster.schemaRegistryUrl());
            }
            context.getEnvironment().getPropertySources().addFirst(new MapPropertySource(NAME, properties));
        }
    }
}
