//! Completes the lists of keys in a report, which are normally cut short.

use crate::migration::gates::facts::Facts;
use crate::migration::machines::sweep::findings::Mismatch;
use crate::migration::model::comparison::ParityReport;
use crate::ring::parity::Ids;

impl Facts<'_> {
    /// Adds the names that the report of the last sweep only counts, apart from those of rings.
    pub(crate) fn name_all_keys(&self, mut report: ParityReport) -> ParityReport {
        let Some(findings) = self.sweep.findings() else { return report };
        let keys = |mismatch: Mismatch| {
            findings.select(move |finding| finding.mismatch == mismatch).filter(|key| !findings.rings.contains(*key))
        };

        complete(&mut report.only_primary, keys(Mismatch::OnlyPrimary));
        complete(&mut report.only_secondary, keys(Mismatch::OnlySecondary));
        complete(&mut report.unreadable, findings.unreadable.iter().map(|key| &**key));
        report
    }
}

fn complete<'a>(list: &mut Ids, keys: impl Iterator<Item = &'a str>) {
    list.ids.extend(keys.map(str::to_owned));
    list.ids.sort_unstable();
    list.ids.dedup();
}
