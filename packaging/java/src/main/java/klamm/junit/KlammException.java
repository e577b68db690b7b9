package klamm.junit;

/** A cluster has failed to start or to carry out a request. The message includes the node's own error. */
public final class KlammException extends RuntimeException {
    private static final long serialVersionUID = 1L;

    KlammException(String message) {
        super(message);
    }

    KlammException(String message, Throwable cause) {
        super(message, cause);
    }
}
