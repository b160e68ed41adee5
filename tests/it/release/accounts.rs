//! The commands for users, roles and authentication keep their exit codes and their JSON output, and the audit log
//! keeps its keys.

use std::fs::{self, File};

use super::program::{eventually, initial_cluster};
use super::read;
use super::survey::assert_covers;
use crate::server::{free_port, succeed};

#[test]
fn account_commands_and_the_audit_log_keep_their_output() {
    assert_covers("accounts", |dkv, facts| {
        let flags =
            format!("{} --audit-log audit --audit-requests all", initial_cluster(&[("a", free_port())]));
        let member = dkv.serve("a", &flags, &[]);
        dkv.request(&member, "lease grant 3600");
        // An audit line lists only the first keys of a transaction.
        let puts = String::from_iter((0..100).map(|number| format!(" 'put key/{number} value'")));
        dkv.request(&member, &format!("txn then {puts} else {puts}"));
        dkv.request(&member, "del key/ --prefix");
        facts.add_requests(
            dkv,
            &member,
            &[
                ("auth enable (no root)", "auth enable --json"),
                ("user add", "user add root:password --json"),
                ("user add --no-password", "user add app --no-password --json"),
                ("user add (exists)", "user add app --no-password --json"),
                ("user passwd (no password)", "user passwd root --interactive=false --json"),
                ("role add", "role add app --json"),
                ("role grant-permission", "role grant-permission app readwrite app/ --prefix --json"),
                ("role grant-permission (one key)", "role grant-permission app read key --json"),
                ("role get", "role get app --json"),
                ("role get (no such role)", "role get absent --json"),
                ("role list", "role list --json"),
                ("user grant-role", "user grant-role app app --json"),
                ("user get", "user get app --json"),
                ("user get --detail", "user get app --detail --json"),
                ("user get (no such user)", "user get absent --json"),
                ("user list", "user list --json"),
                ("role revoke-permission", "role revoke-permission app key --json"),
                ("user revoke-role", "user revoke-role app app --json"),
                ("role delete", "role delete app --json"),
                ("user delete", "user delete app --json"),
                ("auth status", "auth status --json"),
            ],
        );
        fs::write(dkv.path("password"), "new\n").expect("the directory is writable");
        let password = File::open(dkv.path("password")).expect("the file exists");
        let mut passwd = dkv.command(&format!("user passwd root --json --endpoints {}", member.endpoint()));
        facts.add_json_lines("user passwd", succeed(passwd.stdin(password)).as_bytes());
        facts.add_requests(
            dkv,
            &member,
            &[
                ("auth enable", "auth enable --json"),
                ("put (no login)", "put key value"),
                ("auth disable", "auth disable --user root:new --json"),
            ],
        );
        let lines = eventually("the last line of the audit log", || {
            Some(read(&dkv.path("audit")))
                .filter(|lines| String::from_utf8_lossy(lines).contains("AuthDisable"))
        });
        facts.add_json_lines("audit log", &lines);
    });
}
