//! Compares two texts line by line, with Myers' algorithm ("An O(ND) Difference Algorithm and Its Variations", 1986).

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    Kept,
    Removed,
    Added,
}

/// Returns all lines of both texts with the fewest edits. Above the limits of the search, everything between the first and
/// the last changed line counts as replaced.
pub(super) fn compare<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(Edit, &'a str)> {
    let start = count_equal(old.iter(), new.iter());
    let end = count_equal(old[start..].iter().rev(), new[start..].iter().rev());
    let removed = &old[start..old.len() - end];
    let added = &new[start..new.len() - end];
    let mut lines: Vec<_> = mark(Edit::Kept, &old[..start]).collect();
    match search(removed, added) {
        Some(rounds) => lines.extend(trace_back(&rounds, removed, added)),
        None => lines.extend(mark(Edit::Removed, removed).chain(mark(Edit::Added, added))),
    }
    lines.extend(mark(Edit::Kept, &old[old.len() - end..]));
    lines
}

/// Returns the furthest position in `old`, by the number of edits and then by the number of removals among them. The very
/// last entry reaches the end of both texts.
fn search(old: &[&str], new: &[&str]) -> Option<Vec<Vec<usize>>> {
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    let mut comparisons_left = COMPARISONS_MAX;
    for edits in 0..=EDITS_MAX {
        let mut round = Vec::new();
        for removals in 0..=edits {
            let in_old = rounds.last().map_or(0, |previous| best_edit(previous, removals).1);
            let in_new = in_old + edits - 2 * removals;
            let kept = count_equal(old.iter().skip(in_old), new.iter().skip(in_new));
            comparisons_left = comparisons_left.checked_sub(kept)?;
            round.push(in_old + kept);
            if in_old + kept >= old.len() && in_new + kept >= new.len() {
                rounds.push(round);
                return Some(rounds);
            }
        }
        rounds.push(round);
    }
    None
}

/// Returns the edit that extends a path of the `previous` round furthest, and the position in the old text after it.
fn best_edit(previous: &[usize], removals: usize) -> (Edit, usize) {
    let after_removal = removals.checked_sub(1).map_or(0, |before| previous[before] + 1);
    match previous.get(removals) {
        Some(&position) if position >= after_removal => (Edit::Added, position),
        _ => (Edit::Removed, after_removal),
    }
}

fn trace_back<'a>(rounds: &[Vec<usize>], old: &[&'a str], new: &[&'a str]) -> Vec<(Edit, &'a str)> {
    let mut lines = Vec::new();
    let mut removals = rounds.last().map_or(0, |last| last.len() - 1);
    // The path starts with an edit, because the caller has removed the common start.
    for edits in (1..rounds.len()).rev() {
        let (edit, in_old) = best_edit(&rounds[edits - 1], removals);
        lines.extend(mark(Edit::Kept, &old[in_old..rounds[edits][removals]]).rev());
        if edit == Edit::Removed {
            lines.push((edit, old[in_old - 1]));
            removals -= 1;
        } else {
            lines.push((edit, new[in_old + edits - 2 * removals - 1]));
        }
    }
    lines.reverse();
    lines
}

fn mark<'a>(edit: Edit, lines: &[&'a str]) -> impl DoubleEndedIterator<Item = (Edit, &'a str)> {
    lines.iter().map(move |line| (edit, *line))
}

fn count_equal<T: PartialEq>(left: impl Iterator<Item = T>, right: impl Iterator<Item = T>) -> usize {
    left.zip(right).take_while(|(left, right)| left == right).count()
}

/// The memory of the search grows with the square of the number of edits.
const EDITS_MAX: usize = 1000;
const COMPARISONS_MAX: usize = 10_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the result contains both texts, and returns its number of edits.
    fn check(old: &[&str], new: &[&str]) -> usize {
        let lines = compare(old, new);
        let without = |other| {
            lines
                .iter()
                .filter(|(edit, _)| *edit != other)
                .map(|(_, line)| *line)
                .collect::<Vec<_>>()
        };
        assert_eq!(without(Edit::Added), old);
        assert_eq!(without(Edit::Removed), new);
        without(Edit::Kept).len()
    }

    fn distance(old: &[&str], new: &[&str]) -> usize {
        match (old, new) {
            ([], rest) | (rest, []) => rest.len(),
            _ if old[0] == new[0] => distance(&old[1..], &new[1..]),
            _ => 1 + distance(&old[1..], new).min(distance(old, &new[1..])),
        }
    }

    #[test]
    fn all_short_texts_have_the_fewest_edits() {
        let text = |bits: usize| {
            (0..bits.ilog2())
                .map(|bit| ["a", "b"][(bits >> bit) & 1])
                .collect::<Vec<_>>()
        };
        for old in (1..64).map(text) {
            for new in (1..64).map(text) {
                assert_eq!(check(&old, &new), distance(&old, &new), "{old:?} {new:?}");
            }
        }
    }

    #[test]
    fn too_many_edits_replace_the_changed_range() {
        assert_eq!(check(&["a", "b"].repeat(600), &["c", "b"].repeat(600)), 2 * 1199);
    }
}
