//! Fetches and concatenates the pages of a paginated listing.

use wire::v2::{self, Page};

use crate::types::error::{CallError, Failure};

/// The largest reply. Some listings have no pages.
pub(crate) const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Ten times the number of pages that the largest cluster needs.
const PAGES_MAX: usize = 1_000;

/// A reply with one page of a listing.
pub(crate) trait Paged {
    /// Returns the cursor of the next page, which is empty on the last page.
    fn next(&self) -> &str;
    fn append(&mut self, page: Self);
}

macro_rules! paged {
    ($($reply:ident.$entries:ident),+) => {$(
        impl Paged for v2::$reply {
            fn next(&self) -> &str {
                &self.next
            }

            fn append(&mut self, page: Self) {
                self.$entries.extend(page.$entries);
                self.next = page.next;
            }
        }
    )+};
}

paged!(
    ProductsReply.products,
    ListAccountsReply.accounts,
    ListAccountTokensReply.tokens,
    ListTermsReply.licenses,
    ListValidityReply.licenses,
    ListLicenseRootsReply.roots
);

impl Paged for v2::StatusReply {
    fn next(&self) -> &str {
        &self.next
    }

    fn append(&mut self, page: Self) {
        let licenses = page.status.unwrap_or_default().licenses;
        self.status.get_or_insert_default().licenses.extend(licenses);
        self.next = page.next;
    }
}

/// Fetches all pages that `name` selects, and appends their entries to the first reply.
pub(crate) async fn all<R: Paged, F>(
    name: &str,
    fetch_page: impl Fn(Page) -> F,
) -> Result<R, CallError>
where
    F: Future<Output = Result<R, CallError>>,
{
    let page =
        |cursor: &str| Page { name: name.to_owned(), cursor: cursor.to_owned(), ..Page::default() };
    let mut whole = fetch_page(page("")).await?;
    for _ in 0..PAGES_MAX {
        if whole.next().is_empty() {
            return Ok(whole);
        }
        let next = page(whole.next());
        whole.append(fetch_page(next).await?);
    }
    Err(Failure::bad_answer("the listing does not end").into())
}
