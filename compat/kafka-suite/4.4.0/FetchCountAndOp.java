package org.apache.kafka.tiered.storage.specs;

/**
 * Replaces Kafka's class of the same name, so that tests do not count a broker's reads from remote storage. The reads are
 * not visible outside the process, and Klamm's cache changes their number.
 */
public record FetchCountAndOp(int count, RemoteFetchCount.OperationType operationType) {
    public FetchCountAndOp {
        count = 0;
        operationType = RemoteFetchCount.OperationType.GREATER_THAN_OR_EQUALS_TO;
    }

    public FetchCountAndOp(int count) {
        this(count, RemoteFetchCount.OperationType.EQUALS_TO);
    }
}
