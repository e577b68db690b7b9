package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import klamm.junit.KlammTest;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;

/** Four tests with one cluster. The package tests also run them with EmbeddedKafka, and compare the times. */
@KlammTest(topics = "orders")
@SpringBootTest(classes = ListenerTest.Application.class, properties = "spring.kafka.consumer.auto-offset-reset=earliest")
class ListenerTest {
    @EnableAutoConfiguration
    static class Application {
        final BlockingQueue<String> orders = new LinkedBlockingQueue<>();

        @KafkaListener(topics = "orders", groupId = "shop")
        void receive(String order) {
            orders.add(order);
        }
    }

    @Autowired KafkaTemplate<String, String> template;
    @Autowired Application application;

    @RepeatedTest(4)
    void anOrderIsDelivered(RepetitionInfo repetition) throws InterruptedException {
        String order = "order " + repetition.getCurrentRepetition();
        template.send("orders", order);
        assertEquals(order, application.orders.poll(60, TimeUnit.SECONDS));
    }
}
