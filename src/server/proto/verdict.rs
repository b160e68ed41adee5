//! A verdict and its findings as text, for the log, the commands and the service manager.

use super::dkv::{Finding, Verdict};

impl Finding {
    /// The name in a sentence, such as `lost quorum`.
    pub(crate) fn title(&self) -> String {
        self.name.replace('-', " ")
    }

    /// What is wrong with whom, and since when.
    pub(crate) fn heading(&self) -> String {
        let mark = match self.severity.as_str() {
            "notice" => " (harmless)",
            "warning" => " (warning)",
            _ => "",
        };
        let since = if self.since.is_empty() { String::new() } else { format!(" since {}", self.since) };
        format!("{}: {}{mark}{since}", self.subject, self.title())
    }
}

impl Verdict {
    /// One line with every finding and the remedy of the first. It has no figures, so it changes only with the findings.
    pub(crate) fn summary(&self) -> String {
        let Some((first, others)) = self.findings.split_first() else { return self.name.clone() };
        let mut summary = format!("{}: {}. {}", self.name, first.heading(), first.remedy);
        if !others.is_empty() {
            let headings = Vec::from_iter(others.iter().map(Finding::heading));
            summary += &format!(". Also {}", headings.join("; "));
        }
        summary
    }
}
