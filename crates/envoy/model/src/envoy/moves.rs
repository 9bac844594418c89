//! What a user must check before moving a filter in its chain.

use super::filter_position::FilterPosition;
use super::http_filter::HttpFilter;

/// Where a message advises to put a filter.
#[derive(Clone, Copy)]
pub enum MoveTo {
    /// Right on the other side of the idempotency filter.
    OtherSide,
    BeforeRouter,
}

impl<'m> FilterPosition<'m> {
    /// Adds to the `advice` to move a filter which other filters that passes, because each of them
    /// may then get another request. An authentication whose rules no longer match lets everybody
    /// in.
    pub fn advise_move(self, advice: &str, moved: HttpFilter<'m>, to: MoveTo) -> String {
        let passed = self.passed_filters(moved, to);
        if passed.is_empty() {
            return advice.to_owned();
        }

        let caution = format!(
            "{advice}. With that move, {} changes places with {}, so these filters can see other paths or headers \
             than they do now",
            names(&[moved]),
            names(&passed)
        );

        let mut authenticating = [&[moved], passed.as_slice()].concat();
        authenticating.retain(|filter| filter.without_matcher().authenticates());
        let verb = match authenticating.len() {
            0 => return caution,
            1 => "authenticates",
            _ => "authenticate",
        };
        format!(
            "{caution}. {} {verb} requests, and a request that matches no rule there may get through unchecked. \
             So make those rules cover each request as it looks both before and after the move. Then \
             test that a request without credentials is still refused",
            names(&authenticating)
        )
    }

    /// The user's own filters between the old and the new place of `moved`.
    fn passed_filters(self, moved: HttpFilter<'m>, to: MoveTo) -> Vec<HttpFilter<'m>> {
        let is_other = |filter: &HttpFilter<'m>| !std::ptr::eq(filter.node(), moved.node());
        let in_front = self.in_front();
        let behind = self.behind();

        let mut passed: Vec<HttpFilter<'m>> = match to {
            MoveTo::BeforeRouter => {
                let chain = in_front.into_iter().chain(behind);
                chain.skip_while(is_other).skip(1).collect()
            }
            MoveTo::OtherSide if in_front.iter().all(is_other) => {
                behind.into_iter().take_while(is_other).collect()
            }
            MoveTo::OtherSide => in_front.into_iter().skip_while(is_other).skip(1).collect(),
        };

        passed.retain(|filter| !filter.is_router() && !filter.is_generated());
        passed
    }
}

fn names(filters: &[HttpFilter<'_>]) -> String {
    let names: Vec<String> = filters
        .iter()
        .map(|filter| format!("`{}`", filter.name().unwrap_or(filter.kind())))
        .collect();

    names.join(" and ")
}
