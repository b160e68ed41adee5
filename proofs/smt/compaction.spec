; Log compaction and snapshots.
;
; `base` is the compaction point of a log: the entries up to it are purged. `entry` keeps those entries as history, but
; the node that acts does not read them.
;
; A snapshot that ends at index c is the state after applying the committed entries up to c. It is identified by c, the
; term of its last entry and its commit tag (commitment.spec). Its content is a prefix of the tag's term log. The
; specification omits when a snapshot is taken and how its bytes are transferred.
;
; A snapshot may replace the log of a candidate. That candidate cannot win, because it campaigned with a log that lacks
; a committed entry. To prove this, `candidate` records the commit tag of the snapshot.

(state base (Node Index Term) Bool)           ; n's log is purged up to i, with this commit tag
(state install_snapshot (Term Index Term Term) Bool) ; message: term, last entry (index, term), commit tag

(init (forall ((n Node) (i Index) (x Term)) (= (base n i x) (and (= i i0) (= x t0)))))
(init (forall ((t Term) (i Index) (x Term) (u Term)) (not (install_snapshot t i x u))))

; --- actions ------------------------------------------------------------------------------------------------------

; A node purges its log up to a committed index after it has taken a snapshot. The code also requires that the index is
; applied.
(action compact ((n Node) (a Index) (at Term) (b Index) (bt Term))
  (paper §7) (core node/snapshot::handle_snapshot_taken log::compact)
  (guard own_base (base n a at))
  (guard forward (ile a b))
  (guard committed (commit n b bt))
  (set base ((m Node) (i Index) (x Term)) (ite (= m n) (and (= i b) (= x bt)) (base m i x))))

; The leader sends a snapshot that ends at a committed entry (c, x).
(action send_snapshot ((n Node) (t Term) (c Index) (x Term) (ct Term))
  (paper §7 Figure13) (core node/snapshot::send_chunk)
  (guard is_leader (leads n t))
  (guard committed (and (commit n c ct) (entry n c x)))
  (set install_snapshot ((w Term) (i Index) (y Term) (u Term))
    (or (install_snapshot w i y u) (and (= w t) (= i c) (= y x) (= u ct)))))

; The log contains the snapshot's last entry. The node keeps the log and commits it up to that entry.
(action install_keeping_log ((n Node) (s Term) (t Term) (c Index) (x Term) (ct Term))
  (paper §7 Figure13) (core node/snapshot::handle_snapshot_installed)
  (guard in_term (term n s))
  (guard term_adopted (tle t s))
  (guard received (install_snapshot t c x ct))
  (guard newer (forall ((j Index) (y Term)) (=> (commit n j y) (ilt j c))))
  (guard holds_last (entry n c x))
  (set base    ((m Node) (i Index) (y Term)) (ite (= m n) (and (= i c) (= y ct)) (base m i y)))
  (set commit  ((m Node) (i Index) (y Term)) (or (commit m i y) (and (= m n) (= y ct) (ile i c))))
  (set applied ((i Index) (y Term) (v Value) (w Term))
    (or (applied i y v w) (and (ile i c) (term_log ct i y) (= v (term_payload ct i)) (= w ct)))))

; The log lacks the snapshot's last entry, so the snapshot replaces the whole log.
(action install_replacing_log ((n Node) (s Term) (t Term) (c Index) (x Term) (ct Term))
  (paper §7 Figure13) (core node/snapshot::handle_snapshot_installed log::compact)
  (guard in_term (term n s))
  (guard term_adopted (tle t s))
  (guard received (install_snapshot t c x ct))
  (guard newer (forall ((j Index) (y Term)) (=> (commit n j y) (ilt j c))))
  (guard lacks_last (not (entry n c x)))
  (lemma does_not_lead ((u Term)) (not (leads n u)))
  (lemma replaces_nothing_choosable ((r Term) (i Index))
    (=> (and (append_accepted n r i) (term_log r i r)) (or (dead r i) (and (ile i c) (term_log ct i r)))))
  (lemma candidate_lacks ((u Term) (li Index) (lt Term))
    (=> (candidate n u li lt t0) (and (not (tlt ct lt)) (not (and (= ct lt) (ile c li))))))
  (set candidate ((m Node) (w Term) (i Index) (y Term) (r Term))
    (ite (= m n)
         (or (and (= r ct) (candidate m w i y t0)) (and (not (= r t0)) (candidate m w i y r)))
         (candidate m w i y r)))
  (set entry   ((m Node) (i Index) (y Term)) (ite (= m n) (and (ile i c) (term_log ct i y)) (entry m i y)))
  (set payload ((m Node) (i Index)) (ite (and (= m n) (ile i c)) (term_payload ct i) (payload m i)))
  (set last    ((m Node) (i Index)) (ite (= m n) (= i c) (last m i)))
  (set base    ((m Node) (i Index) (y Term)) (ite (= m n) (and (= i c) (= y ct)) (base m i y)))
  (set commit  ((m Node) (i Index) (y Term)) (or (commit m i y) (and (= m n) (= y ct) (ile i c))))
  (set applied ((i Index) (y Term) (v Value) (w Term))
    (or (applied i y v w) (and (ile i c) (term_log ct i y) (= v (term_payload ct i)) (= w ct)))))

; The node has already committed everything in the snapshot. Its committed entries match the log of the current term's
; leader, so it may acknowledge the snapshot to that leader, even if an earlier leader sent it.
(action find_snapshot_covered ((n Node) (s Term) (t Term) (c Index) (x Term) (ct Term) (kt Term))
  (paper §7) (core node/snapshot::handle_chunk node/snapshot::handle_snapshot_installed)
  (guard in_term (term n s))
  (guard leader_known (started s))
  (guard received (install_snapshot t c x ct))
  (guard committed (commit n c kt))
  (set matched ((m Node) (w Term) (j Index)) (or (matched m w j) (and (= m n) (= w s) (ile j c)))))

; --- step properties ------------------------------------------------------------------------------------------------

; Only a crash moves the compaction point back.
(step compaction_monotonic ((n Node) (i Index) (t Term) (j Index) (u Term))
  (=> (and (base n i t) (post (base n j u))) (ile i j)) (except crash))

; --- invariants ---------------------------------------------------------------------------------------------------

; A log has at most one compaction point, with one commit tag.
(invariant one_base          ((n Node) (i Index) (t Term) (j Index) (u Term))
  (=> (and (base n i t) (base n j u)) (and (= i j) (= t u))))
; A node knows that its compaction point is committed.
(invariant base_committed    ((n Node) (i Index) (t Term)) (=> (base n i t) (commit n i t)))
; The compaction point in a surviving state was committed in the term of its tag.
(invariant disk_base_committed ((n Node) (w Write) (i Index) (t Term))
  (=> (and (surviving n w) (disk_base n w i t)) (and (ile i (committed_to t)) (or (started t) (= t t0)))))
; A surviving state has at most one compaction point, with one commit tag.
(invariant one_disk_base     ((n Node) (w Write) (i Index) (t Term) (j Index) (u Term))
  (=> (and (surviving n w) (disk_base n w i t) (disk_base n w j u)) (and (= i j) (= t u))))
; In a surviving state, the tag of the compaction point is at most the term.
(invariant disk_base_in_term ((n Node) (w Write) (i Index) (t Term) (u Term))
  (=> (and (surviving n w) (disk_base n w i t) (disk_term n w u)) (tle t u)))
; In a surviving state, the compaction point lies within the log.
(invariant disk_base_below_last ((n Node) (w Write) (i Index) (t Term) (l Index))
  (=> (and (surviving n w) (disk_base n w i t) (disk_last n w l)) (ile i l)))
; In a surviving state, the log up to the compaction point equals the term log of the point's tag.
(invariant disk_base_is_term_log ((n Node) (w Write) (b Index) (t Term) (i Index) (x Term))
  (=> (and (surviving n w) (disk_base n w b t) (ile i b)) (= (disk_entry n w i x) (term_log t i x))))
; If a snapshot with tag r replaced the log of a candidate in t, then r <= t, and the candidate campaigned with a last
; entry that is less up to date than the highest entry that r's leader committed.
(invariant candidate_lacks_committed ((n Node) (t Term) (i Index) (x Term) (r Term))
  (=> (and (candidate n t i x r) (not (= r t0)))
      (and (tle r t) (not (= (committed_to r) i0)) (not (tlt r x)) (not (and (= r x) (ile (committed_to r) i))))))
; A snapshot is from an elected leader, and ends at a committed entry of its tag's term log. The tag is at most the
; sender's term.
(invariant snapshot_justified ((t Term) (c Index) (x Term) (u Term))
  (=> (install_snapshot t c x u)
      (and (started t) (ile c (committed_to u)) (tle u t) (or (started u) (= u t0)) (term_log u c x))))
