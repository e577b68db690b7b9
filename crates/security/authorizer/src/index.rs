//! An index of the ACLs of one resource type, by resource pattern.
//!
//! Patterns are stored in a radix tree keyed by the bytes of their names. A check descends the tree once along the
//! resource name, and visits every prefix of that name that has ACLs. Within a pattern, the permissions of a principal
//! and host are two bit sets, allowed and denied, with one bit per operation.

use std::sync::Arc;

use crate::host::AddressRange;
use crate::{Acl, Operation, PatternType, PermissionType, ResourceType, Subject, WILDCARD, WILDCARD_PRINCIPAL};

#[derive(Clone, Debug, Default)]
pub(crate) struct Patterns {
    root: Node,
}

/// A radix tree node for the patterns with a common name prefix. Clones of the index share subtrees, and a change copies
/// only the nodes on the path to the changed pattern.
#[derive(Clone, Debug, Default)]
struct Node {
    /// The bytes that this node adds to its parent's prefix. Empty only for the root.
    label: Box<[u8]>,
    /// The literal and prefixed patterns whose name ends at this node.
    literal: Option<Arc<Pattern>>,
    prefixed: Option<Arc<Pattern>>,
    /// The children, sorted by the first byte of their labels.
    children: Vec<(u8, Arc<Node>)>,
}

#[derive(Clone, Debug)]
struct Pattern {
    name: Box<str>,
    /// The grants for single hosts and the wildcard host, sorted by key.
    grants: Vec<Grant>,
    /// The grants for address ranges and for other spellings of single addresses, sorted by key.
    range_grants: Vec<Grant>,
}

#[derive(Clone, Debug)]
struct Grant {
    /// The hash of the principal.
    hash: u64,
    principal: Arc<str>,
    host: Arc<str>,
    /// The parsed host of a range grant.
    range: Option<Box<AddressRange>>,
    allowed: Operations,
    denied: Operations,
}

/// The principal and host of a grant. The principal's hash is compared first, so that a search among thousands of
/// principals needs few string comparisons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key<'a> {
    hash: u64,
    principal: &'a str,
    host: &'a str,
}

/// The keys that match a subject: each combination of its principal or the wildcard principal with its host or the wildcard
/// host. The keys at even indexes have the subject's own host.
type Keys<'a> = [Option<Key<'a>>; 4];

/// A bit set of operations, indexed by code.
type Operations = u32;

/// The ACL that determined a result, in the form stored in the index.
#[derive(Clone, Copy, Debug)]
pub struct Match<'a> {
    resource_name: &'a str,
    pattern_type: PatternType,
    grant: &'a Grant,
    operation: Operation,
    pub(crate) permission_type: PermissionType,
}

impl Match<'_> {
    pub(crate) fn acl(&self, resource_type: ResourceType) -> Acl {
        Acl {
            resource_type,
            resource_name: self.resource_name.to_owned(),
            pattern_type: self.pattern_type,
            principal: self.grant.principal.as_ref().to_owned(),
            host: self.grant.host.as_ref().to_owned(),
            operation: self.operation,
            permission_type: self.permission_type,
        }
    }
}

/// The result of looking up the ACLs for a resource.
pub(crate) enum Lookup<'a> {
    Match(Match<'a>),
    /// The resource has ACLs, but none matches the subject and operation.
    Unmatched,
    /// The resource has no ACLs.
    NoAcls,
}

impl Patterns {
    pub(crate) fn add(&mut self, acl: &Acl) {
        if !is_indexed(acl.pattern_type) {
            return;
        }
        let pattern = self.find_or_insert_node(&acl.resource_name).pattern(acl.pattern_type);
        let pattern = pattern.get_or_insert_with(|| Arc::new(Pattern::new(&acl.resource_name)));
        let range = AddressRange::of_host(&acl.host);
        let grants = Arc::make_mut(pattern).grants_mut(range);
        let key = Key::new(&acl.principal, &acl.host);
        let position = grants.binary_search_by(|grant| grant.key().cmp(&key));
        let position = position.unwrap_or_else(|position| {
            grants.insert(position, Grant::new(key, range));
            position
        });
        if let Some(field) = grants[position].operations_mut(acl.permission_type) {
            *field |= bit(acl.operation);
        }
    }

    /// Removes an ACL from the index. Call this only when no equal ACL remains.
    pub(crate) fn remove(&mut self, acl: &Acl) {
        if !is_indexed(acl.pattern_type) {
            return;
        }
        let pattern = self.find_or_insert_node(&acl.resource_name).pattern(acl.pattern_type);
        if let Some(existing) = pattern {
            let existing = Arc::make_mut(existing);
            let grants = existing.grants_mut(AddressRange::of_host(&acl.host));
            let key = Key::new(&acl.principal, &acl.host);
            if let Ok(position) = grants.binary_search_by(|grant| grant.key().cmp(&key)) {
                if let Some(field) = grants[position].operations_mut(acl.permission_type) {
                    *field &= !bit(acl.operation);
                }
                if grants[position].allowed | grants[position].denied == 0 {
                    grants.remove(position);
                }
            }
            if existing.grants.is_empty() && existing.range_grants.is_empty() {
                *pattern = None;
            }
        }
        if pattern.is_none() {
            self.prune(&acl.resource_name);
        }
    }

    /// Returns the node for `name`, creating it if necessary.
    fn find_or_insert_node(&mut self, name: &str) -> &mut Node {
        let mut node = &mut self.root;
        let mut rest = name.as_bytes();
        while let Some(first) = rest.first() {
            let position = node.children.binary_search_by_key(first, |(first, _)| *first);
            let position = position.unwrap_or_else(|position| {
                node.children.insert(position, (*first, Arc::new(Node::new(rest))));
                position
            });
            node = Arc::make_mut(&mut node.children[position].1);
            let common = node.label.iter().zip(rest).take_while(|(a, b)| a == b).count();
            if common < node.label.len() {
                node.split(common);
            }
            rest = &rest[common..];
        }
        node
    }

    /// Removes the tree node for `name` if that node is empty. A node that is left with one child and no pattern is merged
    /// with the child.
    fn prune(&mut self, name: &str) {
        let mut node = &mut self.root;
        let mut rest = name.as_bytes();
        let mut is_root = true;
        while let Some(first) = rest.first() {
            let Ok(position) = node.children.binary_search_by_key(first, |(first, _)| *first) else {
                return;
            };
            let length = node.children[position].1.label.len();
            if length >= rest.len() {
                if !node.children[position].1.is_empty() {
                    Arc::make_mut(&mut node.children[position].1).merge_with_child();
                    return;
                }
                node.children.remove(position);
                if !is_root {
                    node.merge_with_child();
                }
                return;
            }
            rest = &rest[length..];
            node = Arc::make_mut(&mut node.children[position].1);
            is_root = false;
        }
    }

    /// Finds the deciding ACL as Kafka does: the first matching deny in the order of [`Acl`], or else the last matching
    /// allow.
    pub(crate) fn find(&self, subject: &Subject<'_>, operation: Operation, name: &str) -> Lookup<'_> {
        let keys = subject_keys(subject);
        let denying = denied_by(operation);
        let allowing = allowed_by(operation);
        let mut denied = None;
        let mut allowed = None;
        let mut has_acls = false;
        self.for_each_matching(name, |pattern_type, pattern| {
            let (denied_here, allowed_here) = pattern.find(pattern_type, &keys, denying, allowing);
            // Patterns that are visited later sort earlier in the order of `Acl`, so a later deny replaces an earlier one.
            denied = denied_here.or(denied);
            allowed = allowed.or(allowed_here);
            has_acls = true;
        });
        match denied.or(allowed) {
            Some(found) => Lookup::Match(found),
            None if has_acls => Lookup::Unmatched,
            None => Lookup::NoAcls,
        }
    }

    /// Returns whether the operation may be allowed for some resource name (`Authorizer.authorizeByResourceType`).
    /// Implied operations are not considered here. `names` must include the names of all patterns that allow it.
    pub(crate) fn allows_any<'n>(
        &self,
        subject: &Subject<'_>,
        operation: Operation,
        mut names: impl Iterator<Item = &'n str>,
    ) -> bool {
        let requested = denied_by(operation);
        let keys = subject_keys(subject);
        let decide = |pattern: &Pattern| {
            let grants = || pattern.matching_grants(&keys);
            let is_denied = grants().any(|grant| grant.denied & requested != 0);
            (is_denied || grants().any(|grant| grant.allowed & requested != 0)).then_some(!is_denied)
        };
        // The shortest prefix decides, because a deny ACL applies to every name that starts with it.
        let is_allowed = |name| {
            let mut decision = None;
            self.for_each_matching(name, |_, pattern| decision = decision.or_else(|| decide(pattern)));
            decision == Some(true)
        };
        let of_wildcard = self.wildcard().and_then(|wildcard| decide(wildcard));
        of_wildcard.unwrap_or_else(|| names.any(is_allowed))
    }

    /// Visits the patterns that match `name`: the wildcard, then its prefixes from shortest to longest, then the
    /// literal name.
    fn for_each_matching<'a>(&'a self, name: &str, mut visit: impl FnMut(PatternType, &'a Pattern)) {
        if let Some(wildcard) = self.wildcard().filter(|_| name != WILDCARD) {
            visit(PatternType::LITERAL, wildcard);
        }
        let mut node = &self.root;
        let mut rest = name.as_bytes();
        loop {
            if let Some(prefix) = &node.prefixed {
                visit(PatternType::PREFIXED, prefix);
            }
            match node.descend(rest) {
                Some(descendant) => (node, rest) = descendant,
                None => break,
            }
        }
        if let Some(literal) = node.literal.as_ref().filter(|_| rest.is_empty()) {
            visit(PatternType::LITERAL, literal);
        }
    }

    fn wildcard(&self) -> Option<&Arc<Pattern>> {
        let (node, _) = self.root.descend(WILDCARD.as_bytes())?;
        node.literal.as_ref()
    }
}

impl Node {
    fn new(label: &[u8]) -> Self {
        Self {
            label: Box::from(label),
            literal: None,
            prefixed: None,
            children: Vec::new(),
        }
    }

    fn is_empty(&self) -> bool {
        self.literal.is_none() && self.prefixed.is_none() && self.children.is_empty()
    }

    fn pattern(&mut self, pattern_type: PatternType) -> &mut Option<Arc<Pattern>> {
        match pattern_type {
            PatternType::PREFIXED => &mut self.prefixed,
            _ => &mut self.literal,
        }
    }

    /// Returns the child on the path to `name`, and the remainder of the name after the child's label.
    fn descend<'n>(&self, name: &'n [u8]) -> Option<(&Self, &'n [u8])> {
        let position = self.children.binary_search_by_key(name.first()?, |(first, _)| *first);
        let (_, child) = self.children.get(position.ok()?)?;
        Some((child.as_ref(), name.strip_prefix(&*child.label)?))
    }

    /// Splits this node after the first `length` bytes of its label, moving everything else to a new child.
    fn split(&mut self, length: usize) {
        let descendant = Self {
            label: Box::from(&self.label[length..]),
            literal: self.literal.take(),
            prefixed: self.prefixed.take(),
            children: std::mem::take(&mut self.children),
        };
        self.label = Box::from(&self.label[..length]);
        self.children.push((descendant.label[0], Arc::new(descendant)));
    }

    /// Merges this node with its only child, if it has no pattern of its own.
    fn merge_with_child(&mut self) {
        if self.literal.is_some() || self.prefixed.is_some() || self.children.len() != 1 {
            return;
        }
        if let Some((_, child)) = self.children.pop() {
            let mut child = Arc::unwrap_or_clone(child);
            self.label = [&*self.label, &*child.label].concat().into_boxed_slice();
            self.literal = child.literal.take();
            self.prefixed = child.prefixed.take();
            self.children = std::mem::take(&mut child.children);
        }
    }
}

impl Drop for Node {
    /// Drops the subtree iteratively. A resource name of 32,767 bytes can have one tree node per byte, so recursion would
    /// overflow the stack.
    fn drop(&mut self) {
        let mut descendant = std::mem::take(&mut self.children);
        while let Some((_, node)) = descendant.pop() {
            if let Some(mut node) = Arc::into_inner(node) {
                descendant.append(&mut node.children);
            }
        }
    }
}

impl Pattern {
    fn new(name: &str) -> Self {
        Self {
            name: Box::from(name),
            grants: Vec::new(),
            range_grants: Vec::new(),
        }
    }

    fn grants_mut(&mut self, range: Option<AddressRange>) -> &mut Vec<Grant> {
        match range {
            Some(_) => &mut self.range_grants,
            None => &mut self.grants,
        }
    }

    /// Returns the first matching deny and the last matching allow, in the order of [`Acl`].
    fn find<'a>(
        &'a self,
        pattern_type: PatternType,
        keys: &Keys<'_>,
        denying: Operations,
        allowing: Operations,
    ) -> (Option<Match<'a>>, Option<Match<'a>>) {
        let mut denied = None::<(Operation, &'a Grant)>;
        let mut allowed = None::<(Operation, &'a Grant)>;
        for grant in self.matching_grants(keys) {
            if let Some(operation) = lowest(grant.denied & denying)
                && denied.is_none_or(|(first, best)| (operation, grant.names()) < (first, best.names()))
            {
                denied = Some((operation, grant));
            }
            if let Some(operation) = highest(grant.allowed & allowing)
                && allowed.is_none_or(|(last, best)| (operation, grant.names()) > (last, best.names()))
            {
                allowed = Some((operation, grant));
            }
        }
        let found = |permission_type, (operation, grant)| Match {
            resource_name: &self.name,
            pattern_type,
            grant,
            operation,
            permission_type,
        };
        (
            denied.map(|denied| found(PermissionType::DENY, denied)),
            allowed.map(|allowed| found(PermissionType::ALLOW, allowed)),
        )
    }

    fn matching_grants<'a>(&'a self, keys: &Keys<'_>) -> impl Iterator<Item = &'a Grant> {
        let grants = self.grants.as_slice();
        let exact = keys.iter().flatten().filter_map(move |key| {
            let position = grants.binary_search_by(|grant| grant.key().cmp(key)).ok()?;
            grants.get(position)
        });
        let with_exact_host = keys.iter().step_by(2).flatten();
        let with_exact_host = with_exact_host.take_while(move |_| !self.range_grants.is_empty());
        exact.chain(with_exact_host.flat_map(move |key| self.matching_range_grants(key)))
    }

    /// Returns the grants of the key's principal whose range contains the key's host.
    fn matching_range_grants<'a>(&'a self, key: &Key<'_>) -> impl Iterator<Item = &'a Grant> + use<'a> {
        let order = |grant: &Grant| (grant.hash, &*grant.principal).cmp(&(key.hash, key.principal));
        let start = self.range_grants.partition_point(|grant| order(grant).is_lt());
        let end = self.range_grants.partition_point(|grant| order(grant).is_le());
        let client = (start < end).then(|| key.host.parse().ok()).flatten();
        self.range_grants[start..end].iter().filter(move |grant| {
            let pair = grant.range.as_deref().zip(client);
            pair.is_some_and(|(range, client)| range.contains(client))
        })
    }
}

impl Grant {
    fn new(key: Key<'_>, range: Option<AddressRange>) -> Self {
        Self {
            hash: key.hash,
            principal: key.principal.into(),
            host: key.host.into(),
            range: range.map(Box::new),
            allowed: 0,
            denied: 0,
        }
    }

    fn key(&self) -> Key<'_> {
        Key {
            hash: self.hash,
            principal: &self.principal,
            host: &self.host,
        }
    }

    fn names(&self) -> (&str, &str) {
        (&self.principal, &self.host)
    }

    fn operations_mut(&mut self, permission_type: PermissionType) -> Option<&mut Operations> {
        match permission_type {
            PermissionType::ALLOW => Some(&mut self.allowed),
            PermissionType::DENY => Some(&mut self.denied),
            _ => None,
        }
    }
}

impl<'a> Key<'a> {
    /// Creates a key. The hash is FNV-1a, which is fast for short strings such as principals.
    fn new(principal: &'a str, host: &'a str) -> Self {
        let hash = principal.bytes().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Self { hash, principal, host }
    }
}

/// Returns whether patterns of this type are indexed. Other types never match a resource.
fn is_indexed(pattern_type: PatternType) -> bool {
    [PatternType::LITERAL, PatternType::PREFIXED].contains(&pattern_type)
}

fn subject_keys<'a>(subject: &Subject<'a>) -> Keys<'a> {
    let Subject { principal, host } = *subject;
    let host = host.split_once('%').map_or(host, |(address, _zone)| address);
    let exact = Some(Key::new(principal, host));
    let any_principal = (principal != WILDCARD_PRINCIPAL).then(|| Key::new(WILDCARD_PRINCIPAL, host));
    let any_host = |key: Option<Key<'a>>| {
        let key = key.filter(|_| host != WILDCARD)?;
        Some(Key { host: WILDCARD, ..key })
    };
    [exact, any_host(exact), any_principal, any_host(any_principal)]
}

/// Returns the bit for an operation. Returns 0 for an out-of-range operation code, because no authorization check uses such
/// a code.
fn bit(operation: Operation) -> Operations {
    let shift = u32::try_from(operation.0).unwrap_or(Operations::BITS);
    1u32.checked_shl(shift).unwrap_or(0)
}

fn denied_by(operation: Operation) -> Operations {
    bit(operation) | bit(Operation::ALL)
}

/// Returns the operations whose allow ACLs permit `operation`. Several operations imply the permission to describe.
fn allowed_by(operation: Operation) -> Operations {
    let implying: &[Operation] = match operation {
        Operation::DESCRIBE => &[Operation::READ, Operation::WRITE, Operation::DELETE, Operation::ALTER],
        Operation::DESCRIBE_CONFIGS => &[Operation::ALTER_CONFIGS],
        _ => &[],
    };
    let implying = implying.iter().copied().map(bit);
    implying.fold(denied_by(operation), |operations, bit| operations | bit)
}

fn lowest(operations: Operations) -> Option<Operation> {
    let code = i8::try_from(operations.trailing_zeros()).ok()?;
    (operations != 0).then_some(Operation(code))
}

fn highest(operations: Operations) -> Option<Operation> {
    let code = i8::try_from(operations.checked_ilog2()?).ok()?;
    Some(Operation(code))
}
