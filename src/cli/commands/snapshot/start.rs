//! Tells the operator how to start a member whose directory was restored or recovered.

use std::path::Path;

use crate::cli::output::escape::shell_word;

/// The instructions for a restored member, whose name selects it among the members of the new cluster.
pub(super) fn after_restore(name: &str, directory: &Path, uses_tls: bool) -> String {
    let required = format!("the name {} and the data directory", shell_word(name));
    instructions(&required, name, directory, "", uses_tls)
}

/// The instructions for a recovered member. It is the only one, so it can start with any name.
pub(in crate::cli) fn after_recovery(name: &str, directory: &Path, flags: &str, uses_tls: bool) -> String {
    instructions("the data directory", name, directory, flags, uses_tls)
}

/// The directory holds the cluster's id and the peer addresses, but no certificate. So a whole command, which ends with
/// `flags`, is only known for a member without TLS.
fn instructions(required: &str, name: &str, directory: &Path, flags: &str, uses_tls: bool) -> String {
    let name = shell_word(name);
    let directory = shell_word(directory.display());
    let usual = format!(
        "Start this member as usual, with its service, configuration file or flags. They must give it {required} \
         {directory}, and may keep the old token."
    );
    if uses_tls {
        return format!("{usual} It needs its certificates, because its peer address uses TLS.\n");
    }
    format!(
        "{usual}\nIf it has no settings yet, this serves clients on 127.0.0.1:2379, without TLS:\n  \
         dkv serve --name {name} --data-dir {directory}{flags}\n"
    )
}
