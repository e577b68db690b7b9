//! Quota lookup: a client gets the quota of the most specific entity that it matches, in Kafka's order of precedence.
//!
//! Clients without a more specific quota share the quota of their user, or else the quota of their client ID.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::{CLIENT_ID, ClientQuotaEntity, ClientQuotas, USER};

/// An index of the quotas of users and client IDs. Clones share structure.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuotaLimits {
    /// The quotas that are indexed.
    source: ClientQuotas,
    by_user: ByName<Values>,
    by_client: ByName<Values>,
    by_user_and_client: ByName<ByName<Values>>,
}

/// The group of clients whose combined usage counts against one limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaId {
    /// The user, or empty if the quota is shared across users.
    pub user: String,
    /// The client ID, or empty if the quota is shared across client IDs.
    pub client_id: String,
}

/// The limits of one entity, by the name of the quota.
type Values = OrdMap<String, f64>;

#[derive(Clone, Debug, Default, PartialEq)]
struct ByName<T> {
    by_name: OrdMap<String, T>,
    default: Option<T>,
}

impl QuotaLimits {
    /// Returns whether this is the index of `quotas`, in constant time.
    pub fn is_current(&self, quotas: &ClientQuotas) -> bool {
        self.source.ptr_eq(quotas)
    }

    /// Makes this the index of `quotas`, in time proportional to the changes.
    pub fn update(&mut self, quotas: &ClientQuotas) {
        let previous = std::mem::replace(&mut self.source, quotas.clone());
        for change in previous.diff(quotas) {
            match change {
                DiffItem::Add(entity, values)
                | DiffItem::Update {
                    new: (entity, values), ..
                } => {
                    self.set(entity, Some(values.clone()));
                }
                DiffItem::Remove(entity, _) => self.set(entity, None),
            }
        }
    }

    /// Returns the group of clients that shares the quota named `key` with this client, and the limit of that quota. Returns
    /// `None` if no quota applies.
    pub fn lookup(&self, key: &str, user: &str, client_id: &str) -> Option<(QuotaId, f64)> {
        // Zero is not a valid quota, and would cause a division by zero.
        let limit = |values: &Values| values.get(key).copied().filter(|limit| *limit > 0.0);
        let of_client = |clients: &ByName<Values>| {
            [Some(client_id), None]
                .into_iter()
                .find_map(|name| limit(clients.get(name)?))
        };
        let shared_by = |user: &str, client_id: &str, limit| {
            let (user, client_id) = (user.to_owned(), client_id.to_owned());
            (QuotaId { user, client_id }, limit)
        };
        for name in [Some(user), None] {
            if let Some(limit) = self.by_user_and_client.get(name).and_then(of_client) {
                return Some(shared_by(user, client_id, limit));
            }
            if let Some(limit) = self.by_user.get(name).and_then(limit) {
                return Some(shared_by(user, "", limit));
            }
        }
        of_client(&self.by_client).map(|limit| shared_by("", client_id, limit))
    }

    fn set(&mut self, entity: &ClientQuotaEntity, values: Option<Values>) {
        match (entity.name_of_type(USER), entity.name_of_type(CLIENT_ID)) {
            (Some(user), None) => self.by_user.set(user, values),
            (None, Some(client)) => self.by_client.set(client, values),
            (Some(user), Some(client)) => {
                let mut clients = self.by_user_and_client.get(user).cloned().unwrap_or_default();
                clients.set(client, values);
                let is_used = clients.default.is_some() || !clients.by_name.is_empty();
                self.by_user_and_client.set(user, is_used.then_some(clients));
            }
            (None, None) => {}
        }
    }
}

/// The name `None` stands for the default entity.
impl<T: Clone> ByName<T> {
    fn get(&self, name: Option<&str>) -> Option<&T> {
        name.map_or(self.default.as_ref(), |name| self.by_name.get(name))
    }

    fn set(&mut self, name: Option<&str>, value: Option<T>) {
        match (name, value) {
            (Some(name), Some(value)) => drop(self.by_name.insert(name.to_owned(), value)),
            (Some(name), None) => drop(self.by_name.remove(name)),
            (None, value) => self.default = value,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "producer_byte_rate";

    #[test]
    fn the_most_specific_entity_wins() {
        // The quota entities, ordered from most to least specific. `*` stands for the default entity.
        let entities = [
            ("u", "c"),
            ("u", "*"),
            ("u", ""),
            ("*", "c"),
            ("*", "*"),
            ("*", ""),
            ("", "c"),
            ("", "*"),
        ];
        // For each entity above, the user and client ID of the group that shares the entity's quota.
        let shared_by = ["u/c", "u/c", "u/", "u/c", "u/c", "u/", "/c", "/c"];
        let entity_name = |name: &str| (name != "*").then(|| name.to_owned());
        let mut quotas = ClientQuotas::new();
        let mut limits = QuotaLimits::default();
        for rank in (1..=entities.len()).rev() {
            let (user, client) = entities[rank - 1];
            let parts = [(CLIENT_ID, client), (USER, user)];
            let parts = parts.into_iter().filter(|(_, name)| !name.is_empty());
            let entity = ClientQuotaEntity(parts.map(|(kind, name)| (kind.to_owned(), entity_name(name))).collect());
            let limit = [(KEY.to_owned(), rank as f64)];
            quotas.insert(entity, limit.into_iter().collect());

            limits.update(&quotas);
            let (quota_id, limit) = limits.lookup(KEY, "u", "c").unwrap();
            let quota_id = format!("{}/{}", quota_id.user, quota_id.client_id);
            assert_eq!((quota_id.as_str(), limit), (shared_by[rank - 1], rank as f64));
            assert_eq!(limits.lookup("consumer_byte_rate", "u", "c"), None);
        }
        assert_eq!(limits.lookup(KEY, "u", "d").map(|(_, limit)| limit), Some(2.0));
        assert_eq!(limits.lookup(KEY, "v", "c").map(|(_, limit)| limit), Some(4.0));
        assert_eq!(limits.lookup(KEY, "v", "d").map(|(_, limit)| limit), Some(5.0));

        // Removals leave nothing behind.
        for entity in quotas.clone().keys() {
            quotas.remove(entity);
            limits.update(&quotas);
            let mut rebuilt = QuotaLimits::default();
            rebuilt.update(&quotas);
            assert_eq!(limits, rebuilt);
        }
    }
}
