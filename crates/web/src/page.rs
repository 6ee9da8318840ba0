//! Responses: pages, error pages and downloads.

use std::fmt::Display;
use std::time::Duration;

use askama::Template;
use axum::Extension;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};

use crate::{Application, Site, Visitor, assets};

/// A page's content. The site adds the layout.
#[derive(Clone)]
pub struct Page {
    title: String,
    section: &'static str,
    refresh: Duration,
    content: String,
}

/// The name and logo of whoever runs a site.
#[derive(Clone)]
pub struct Brand {
    pub(crate) name: String,
    logo: Option<String>,
}

impl Brand {
    /// `logo` is the path of an image on the site.
    pub fn new(name: String, logo: Option<String>) -> Self {
        Self { name, logo }
    }
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    page: &'a Page,
    application: &'a Application,
    brand: Option<Brand>,
    visitor: Option<&'a Visitor>,
    sections: Vec<(&'static str, &'static str)>,
    notice: Option<String>,
    version: &'a str,
}

impl Page {
    /// Renders `content`.
    pub fn new(title: &str, content: &impl Template) -> Self {
        let (title, content) = (title.to_owned(), content.to_string());
        Self { title, section: "", refresh: Duration::ZERO, content }
    }

    /// Highlights the navigation entry with this path.
    pub fn section(self, section: &'static str) -> Self {
        Self { section, ..self }
    }

    /// Updates the page in place after this time, if it is visible. Zero means never.
    pub fn refresh(self, refresh: Duration) -> Self {
        Self { refresh, ..self }
    }

    pub(crate) fn in_layout(
        &self,
        site: &Site,
        visitor: Option<&Visitor>,
        notice: Option<String>,
    ) -> String {
        let (application, brand) = (&site.application, site.brand());
        let account = visitor.and_then(|visitor| visitor.account.as_ref());
        let sections = account.map_or(application.sections, |account| account.sections);
        let mut sections = sections.to_vec();
        sections.retain(|&(_, path)| path == self.section || !site.is_hidden(path));
        let version = &assets::VERSION;
        Layout { page: self, application, brand, visitor, sections, notice, version }.to_string()
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        (Extension(self), Html("")).into_response()
    }
}

/// An error page.
#[derive(Debug, Template)]
#[template(path = "problem.html")]
pub struct Problem {
    status: StatusCode,
    title: &'static str,
    message: String,
}

impl Problem {
    /// `message` says what happened and what to do.
    pub fn new(status: StatusCode, title: &'static str, message: impl Display) -> Self {
        Self { status, title, message: message.to_string() }
    }

    /// Status 400.
    pub fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Check your input", message)
    }

    /// Status 403.
    pub fn forbidden(message: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Not allowed", message)
    }

    /// Status 403, for a viewer.
    pub fn operators_only() -> Self {
        Self::forbidden("You are signed in as a viewer. Ask an operator to make this change.")
    }

    /// Status 404.
    pub fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", message)
    }

    pub(crate) fn wrong_method() -> Self {
        let message = "This address cannot be opened directly. Start from the navigation above.";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "Nothing to show", message)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.status, Page::new(self.title, &self)).into_response()
    }
}

/// Escaped text whose `backticks` become code spans.
#[derive(Template)]
#[template(
    ext = "html",
    source = "{% for part in text.split('`') %}\
              {% if loop.index % 2 == 0 %}<code>{{ part }}</code>{% else %}{{ part }}{% endif %}\
              {% endfor %}"
)]
pub struct Prose {
    text: String,
}

impl Prose {
    /// Wraps a message.
    pub fn new(text: impl Display) -> Self {
        Self { text: text.to_string() }
    }
}

impl askama::filters::HtmlSafe for Prose {}

/// A file for the browser to save.
pub fn download(name: &str, media_type: &str, content: Vec<u8>) -> Response {
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    let disposition = format!("attachment; filename=\"{name}\"");
    let headers = [(header::CONTENT_TYPE, media_type), (header::CONTENT_DISPOSITION, &disposition)];
    (headers, content).into_response()
}
