package klamm;

import kafka.server.QuotaFactory;

/** The methods of both brokers and controllers whose types differ between Kafka releases. */
public class ReleaseServer {
    final ServerViews views;

    protected ReleaseServer(ServerViews views) {
        this.views = views;
    }

    public QuotaFactory.QuotaManagers quotaManagers() {
        return views.quotas.managers(QuotaFactory.QuotaManagers.class);
    }
}
