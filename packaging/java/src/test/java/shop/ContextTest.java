package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import klamm.junit.KlammCluster;
import klamm.junit.KlammException;
import klamm.junit.KlammTest;
import org.junit.jupiter.api.ClassOrderer;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestClassOrder;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.test.annotation.DirtiesContext;

/** Tests that a cluster lives exactly as long as its application context, which Spring shares among test classes. */
@TestClassOrder(ClassOrderer.OrderAnnotation.class)
class ContextTest {
    private static KlammCluster first;

    @EnableAutoConfiguration
    static class Application {}

    @Nested
    @Order(1)
    @KlammTest
    @SpringBootTest(classes = Application.class)
    class First {
        @Test
        void theBeanConfiguresTheClients(
                KlammCluster kafka, @Autowired KlammCluster bean, @Autowired ProducerFactory<?, ?> producers) {
            first = kafka;
            assertSame(kafka, bean);
            assertEquals(kafka.schemaRegistryUrl(), producers.getConfigurationProperties().get("schema.registry.url"));
        }
    }

    @Nested
    @Order(2)
    @KlammTest
    @DirtiesContext
    @SpringBootTest(classes = Application.class)
    class Equal {
        @Test
        void aCachedContextKeepsItsCluster(KlammCluster kafka) {
            assertSame(first, kafka);
            kafka.kill(1);
            kafka.restart(1);
        }
    }

    @Nested
    @Order(3)
    @KlammTest
    @SpringBootTest(classes = Application.class)
    class AfterClosing {
        @Test
        void aClosedContextRemovesItsCluster(KlammCluster kafka) {
            assertNotSame(first, kafka);
            assertThrows(KlammException.class, first::log);
        }
    }

    @Nested
    @Order(4)
    @KlammTest(topics = "${shop.topic}")
    @SpringBootTest(classes = Application.class, properties = "shop.topic=refunds")
    class WithPlaceholder {
        @Test
        void theEnvironmentNamesTheTopic(@Autowired KafkaAdmin admin) {
            assertEquals(1, admin.describeTopics("refunds").size());
        }
    }
}
