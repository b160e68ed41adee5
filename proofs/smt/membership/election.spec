; Terms, votes and leaders, where the candidate's log determines which votes count.
;
; As in ../election.spec, a node holds its term and vote in memory and on disk (disk.spec). Vote requests, votes and
; acknowledgements are sent only once a crash cannot revoke them, and are facts that stay true.
;
; A candidate needs a quorum of the latest configuration in its log, whether or not that configuration is committed.
;
; This file uses these symbols of later files:
;
;   (last n i x)               n's log ends with entry (i, x)
;   (term_log t i x)           the *term log* of t, which is the log of t's leader, holds entry (i, x)
;   term_last, inherited       the last index of a term log, at present and when its leader was elected
;   (in_force t i c)           c is the latest configuration in a log that ends with entry (i, t)
;   (current t p c)            c is the latest configuration in the term log of t, and p is its predecessor
;   (holds t c), (place c)     the term log of t contains c; the index of c's entry
;   (append_accepted n t i)    n has acknowledged entry (i, t) in term t
;   (dead t c i)               every quorum of c has a node that left t without acknowledging entry (i, t)
;   (lost t i)                 the leader of a later term lacks entry (i, t)
;   (committed_to t)           the highest index that t's leader committed
;   (outdated c)               a commit in term `(outdated_in c)` keeps c from electing a leader in any later term
;   (agreed c t)               c was committed in t or before
;   (surviving n w)            a crash may leave n's disk in state w, whose term and vote are `disk_term`, `disk_vote`

(state term (Node Term) Bool)                 ; the current term of n
(state voted (Node Node) Bool)                ; the vote of n in its current term
(state campaigned (Node Index Term) Bool)     ; n campaigned in its current term, with this last entry
(state candidate (Node) Bool)                 ; n is still a candidate
(state intact (Node) Bool)                    ; no snapshot has replaced n's log since it campaigned
(state replaced (Node Term) Bool)             ; such a snapshot exists, and this term's leader committed it
(state durable_term (Node Term) Bool)         ; the highest term that n knows to be on its disk
(state past (Node Term) Bool)                 ; the term is below n's durable term
(state request_vote (Node Term Index Term) Bool) ; message: n requests votes in t, with its last entry (index, term)
(state asked (Node Term) Bool)                ; n has sent a vote request in t
(state vote (Node Term Node) Bool)            ; message: n votes for this candidate in t, possibly for itself
(state elected (Node Term) Bool)              ; n was elected in t
(state started (Term) Bool)                   ; t has an elected leader
(state boss (Term) Node)                      ; the elected leader of t

; The durable term of n is at least t.
(macro reached ((n Node) (t Term)) (or (durable_term n t) (past n t)))

(init (forall ((n Node) (t Term)) (= (term n t) (= t t0))))
(init (forall ((n Node) (c Node)) (not (voted n c))))
(init (forall ((n Node) (i Index) (x Term)) (not (campaigned n i x))))
(init (forall ((n Node)) (not (candidate n))))
(init (forall ((n Node)) (not (intact n))))
(init (forall ((n Node) (r Term)) (not (replaced n r))))
(init (forall ((n Node) (t Term)) (= (durable_term n t) (= t t0))))
(init (forall ((n Node) (t Term)) (not (past n t))))
(init (forall ((n Node) (t Term) (i Index) (x Term)) (not (request_vote n t i x))))
(init (forall ((n Node) (t Term)) (not (asked n t))))
(init (forall ((n Node) (t Term) (c Node)) (not (vote n t c))))
(init (forall ((n Node) (t Term)) (not (elected n t))))
(init (forall ((t Term)) (not (started t))))

; --- actions ------------------------------------------------------------------------------------------------------

; Any node may campaign at any time. The code's check that it is a voter, pre-votes and leadership transfers only
; restrict when it does.
(action campaign ((n Node) (t Term) (u Term) (li Index) (lt Term))
  (paper §5.2 D§3.10 D§4.2.2) (core node/election::campaign)
  (guard in_term (term n t))
  (guard newer_term (tlt t u))
  (guard own_last (last n li lt))
  (set term       ((m Node) (w Term)) (ite (= m n) (= w u) (term m w)))
  (set voted      ((m Node) (c Node)) (ite (= m n) (= c n) (voted m c)))
  (set campaigned ((m Node) (i Index) (x Term)) (ite (= m n) (and (= i li) (= x lt)) (campaigned m i x)))
  (set candidate  ((m Node)) (or (= m n) (candidate m)))
  (set intact     ((m Node)) (or (= m n) (intact m)))
  (set replaced   ((m Node) (r Term)) (and (not (= m n)) (replaced m r))))

; The vote request is sent once the term is durable, even if the node is no longer a candidate.
(action request_votes ((n Node) (t Term) (li Index) (lt Term))
  (paper §5.2) (core node/election::ask_voters node/mod::hold_back)
  (guard campaigns (and (term n t) (campaigned n li lt)))
  (guard term_durable (durable_term n t))
  (set request_vote ((m Node) (w Term) (i Index) (x Term))
    (or (request_vote m w i x) (and (= m n) (= w t) (= i li) (= x lt))))
  (set asked        ((m Node) (w Term)) (or (asked m w) (and (= m n) (= w t)))))

; A node adopts a newer term, as on any message that carries one.
(action adopt_term ((n Node) (t Term) (u Term))
  (paper §5.1) (core node/election::become_follower)
  (guard in_term (term n t))
  (guard newer_term (tlt t u))
  (set term       ((m Node) (w Term)) (ite (= m n) (= w u) (term m w)))
  (set voted      ((m Node) (c Node)) (and (not (= m n)) (voted m c)))
  (set campaigned ((m Node) (i Index) (x Term)) (and (not (= m n)) (campaigned m i x)))
  (set candidate  ((m Node)) (and (not (= m n)) (candidate m))))

; A candidate that gives up becomes a follower in the same term.
(action step_down ((n Node))
  (paper D§6.2) (core node/election::become_follower)
  (set candidate ((m Node)) (and (not (= m n)) (candidate m))))

; A node votes without consulting its own configuration. Only the candidate decides which votes count.
(action grant_vote ((n Node) (t Term) (c Node) (u Term) (li Index) (lt Term) (mi Index) (mt Term))
  (paper §5.2 §5.4.1 §6) (core node/election::handle_request_vote)
  (guard in_term (term n t))
  (guard term_not_stale (tle t u))
  (guard requested (request_vote c u li lt))
  (guard vote_left (=> (= t u) (forall ((d Node)) (=> (voted n d) (= d c)))))
  (guard own_last (last n mi mt))
  (guard up_to_date (or (tlt mt lt) (and (= mt lt) (ile mi li))))
  (set term       ((m Node) (w Term)) (ite (= m n) (= w u) (term m w)))
  (set voted      ((m Node) (d Node)) (ite (= m n) (= d c) (voted m d)))
  (set campaigned ((m Node) (i Index) (x Term)) (and (campaigned m i x) (or (not (= m n)) (= t u))))
  (set candidate  ((m Node)) (and (not (= m n)) (candidate m))))

; A vote counts only once it is durable. This includes a candidate's vote for itself.
(action send_vote ((n Node) (t Term) (c Node))
  (paper §5.2) (core node/election::count_own_vote node/mod::handle_persisted)
  (guard in_term (term n t))
  (guard vote_cast (voted n c))
  (guard term_durable (durable_term n t))
  (guard vote_durable (forall ((w Write)) (=> (surviving n w) (and (disk_term n w t) (disk_vote n w c)))))
  (set vote ((m Node) (w Term) (d Node)) (or (vote m w d) (and (= m n) (= w t) (= d c)))))

; A candidate wins term u with a quorum of c, the latest configuration in its log. p is the predecessor of c.
;
; The parameters w and r only give names to values that the lemmas need. w is a later term with a leader, if there is
; one. r is the term that committed the snapshot that replaced the candidate's log, if one did. Suitable values always
; exist, so the guards `names_later` and `names_snapshot` do not restrict the action.
(action become_leader
    ((n Node) (u Term) (li Index) (lt Term) (p Configuration) (c Configuration) (q Quorum) (w Term) (r Term))
  (paper §5.2 §6) (core node/election::lead_if_elected node/election::become_leader quorum::is_quorum)
  (guard campaigns (and (term n u) (candidate n) (campaigned n li lt)))
  (guard requested (request_vote n u li lt))
  (guard names_snapshot (or (intact n) (replaced n r)))
  (guard own_configuration (and (in_force lt li c) (follows p c)))
  (guard vote_quorum (and (quorum_of c q) (forall ((m Node)) (=> (member m q) (vote m u n)))))
  (guard names_later (forall ((v Term)) (=> (and (started v) (tlt u v)) (and (started w) (tlt u w)))))
  (lemma winner_not_outdated () (=> (outdated c) (tle u (outdated_in c))))
  (lemma first_leader_of_term () (not (started u)))
  (lemma winner_has_committed ((s Term))
    (=> (and (tlt s u) (not (= (committed_to s) i0)))
        (and (ile (committed_to s) li) (term_log lt (committed_to s) s))))
  (lemma winner_has_accepted ((m Node) (t Term) (i Index))
    (=> (and (member m q) (append_accepted m t i) (tlt t u)) (or (lost t i) (and (ile i li) (term_log lt i t)))))
  (lemma leads_with_its_log () (and (intact n) (last n li lt)))
  (lemma voters_meet_older_leaders ((t Term) (a Configuration) (b Configuration) (r Quorum))
    (=> (and (tlt t u) (tle lt t) (current t a b) (quorum_of b r)) (exists ((m Node)) (and (member m r) (member m q)))))
  (lemma voters_meet_next ((t Term) (a Configuration) (b Configuration) (d Configuration) (r Quorum))
    (=> (and (tlt t u) (tle lt t) (current t a b) (within b c) (follows b d) (quorum_of d r))
        (exists ((m Node)) (and (member m r) (member m q)))))
  (lemma later_leader_took_voters ((r Quorum))
    (=> (and (started w) (tlt u w) (quorum_of c r)) (exists ((m Node)) (and (member m r) (past m u)))))
  (lemma next_outdated_later ((d Configuration)) (=> (and (follows c d) (outdated d)) (tlt u (outdated_in d))))
  (lemma later_leader_took_next_voters ((d Configuration) (r Quorum))
    (=> (and (started w) (tlt u w) (holds w c) (follows c d) (quorum_of d r)) (exists ((m Node)) (and (member m r) (past m u)))))
  (lemma newly_lost_is_dead ((t Term) (i Index) (a Configuration) (b Configuration) (r Quorum))
    (=> (and (tlt t u) (current t a b) (quorum_of b r))
        (or (and (ile i li) (term_log lt i t))
            (exists ((m Node)) (and (member m r) (past m t) (not (append_accepted m t i)))))))
  (lemma holds_what_it_shares ((s Term) (j Index) (a Configuration) (b Configuration))
    (=> (and (current s a b) (ile (place b) j) (ile j li) (term_log lt j s)) (within b c)))
  (lemma dead_if_not_held ((s Term) (j Index) (a Configuration) (b Configuration))
    (=> (and (tlt s u) (current s a b) (ile (place b) j) (not (within b c))) (dead s b j)))
  (lemma newly_lost_is_dead_next
      ((t Term) (i Index) (a Configuration) (b Configuration) (d Configuration) (r Quorum))
    (=> (and (tlt t u) (tle lt t) (current t a b) (within b c) (follows b d) (quorum_of d r))
        (or (lost t i) (and (ile i li) (term_log lt i t))
            (exists ((m Node)) (and (member m r) (past m t) (not (append_accepted m t i)))))))
  (lemma newly_lost_was_lost ((t Term) (i Index))
    (=> (and (tlt t lt) (started t)) (or (lost t i) (and (ile i li) (term_log lt i t)))))
  (lemma newly_lost_is_dead_if_agreed
      ((t Term) (i Index) (a Configuration) (b Configuration) (d Configuration) (r Quorum) (s Term) (j Index))
    (=> (and (tlt t u) (current t a b) (follows b d) (quorum_of d r) (tle s t) (current s a b) (ile (place b) j))
        (or (and (ile i li) (term_log lt i t)) (dead s b j)
            (exists ((m Node)) (and (member m r) (past m t) (not (append_accepted m t i)))))))
  (lemma lost_at_once_is_dead_if_agreed ((d Configuration) (r Quorum) (s Term) (j Index))
    (=> (and (started w) (tlt u w) (follows c d) (quorum_of d r) (tlt s u) (current s p c) (ile (place c) j))
        (or (dead s c j) (exists ((m Node)) (and (member m r) (past m u))))))
  (set candidate  ((m Node)) (and (not (= m n)) (candidate m)))
  (set elected    ((m Node) (t Term)) (or (elected m t) (and (= m n) (= t u))))
  (set started    ((t Term)) (or (started t) (= t u)))
  (set boss       ((t Term)) (ite (= t u) n (boss t)))
  (set term_log   ((t Term) (i Index) (x Term)) (ite (= t u) (and (ile i li) (term_log lt i x)) (term_log t i x)))
  (set term_last  ((t Term) (i Index)) (ite (= t u) (= i li) (term_last t i)))
  (set inherited  ((t Term)) (ite (= t u) li (inherited t)))
  (set current    ((t Term) (a Configuration) (b Configuration)) (ite (= t u) (and (= a p) (= b c)) (current t a b)))
  (set holds      ((t Term) (a Configuration)) (ite (= t u) (within a c) (holds t a)))
  (set lost       ((t Term) (i Index))
    (ite (= t u) (and (started w) (tlt u w)) (or (lost t i) (and (tlt t u) (not (and (ile i li) (term_log lt i t))))))))

; --- step properties ------------------------------------------------------------------------------------------------

; The durable term never decreases, even in a crash: a term that is below it stays below it.
(step term_monotonic ((n Node) (t Term)) (=> (past n t) (post (past n t))))

; --- invariants ---------------------------------------------------------------------------------------------------

; A node has at most one current term.
(invariant one_term          ((n Node) (t Term) (u Term)) (=> (and (term n t) (term n u)) (= t u)))
; A node has at most one durable term.
(invariant one_durable_term  ((n Node) (t Term) (u Term)) (=> (and (durable_term n t) (durable_term n u)) (= t u)))
; `past` holds exactly the terms below the durable term.
(invariant past_is_below     ((n Node) (t Term) (u Term)) (=> (durable_term n t) (= (past n u) (tlt u t))))
; Every term below a past term is past too.
(invariant past_downward     ((n Node) (t Term) (u Term)) (=> (and (past n u) (tle t u)) (past n t)))
; The term in memory is at least the durable term, and above every past term.
(invariant memory_ahead_of_receipts ((n Node) (t Term) (u Term))
  (=> (term n t) (and (=> (durable_term n u) (tle u t)) (=> (past n u) (tlt u t)))))

; A node holds at most one vote in memory.
(invariant one_vote          ((n Node) (c Node) (d Node)) (=> (and (voted n c) (voted n d)) (= c d)))
; A node sends votes for at most one candidate in a term.
(invariant one_vote_per_term ((n Node) (u Term) (c Node) (d Node)) (=> (and (vote n u c) (vote n u d)) (= c d)))
; A node that sent a vote in a term has a durable term at least that high.
(invariant vote_reached      ((n Node) (u Term) (c Node)) (=> (vote n u c) (reached n u)))
; A node that sent a vote in u has left all earlier terms for good.
(invariant vote_leaves_older_terms ((n Node) (u Term) (c Node) (t Term)) (=> (and (vote n u c) (tlt t u)) (past n t)))
; A node remembers a vote that it sent for as long as it is in that term.
(invariant vote_kept         ((n Node) (t Term) (c Node)) (=> (and (vote n t c) (term n t)) (voted n c)))
; A vote in memory is for the node itself, or for a node that requested votes in that term.
(invariant voted_for_asker   ((n Node) (t Term) (c Node)) (=> (and (term n t) (voted n c)) (or (= c n) (asked c t))))
; A sent vote is for the sender itself, or for a node that requested votes in that term.
(invariant vote_for_asker    ((n Node) (u Term) (c Node)) (=> (vote n u c) (or (= c n) (asked c u))))

; `asked` records every vote request, and the request names an entry that exists and is of an earlier term.
(invariant request_from_log ((n Node) (u Term) (i Index) (x Term))
  (=> (request_vote n u i x) (and (asked n u) (tlt x u) (term_log x i x))))
; A node that requested votes in a term has a durable term at least that high, and the term is not t0.
(invariant asked_reached     ((n Node) (u Term)) (=> (asked n u) (and (reached n u) (not (= u t0)))))
; All vote requests of one node in one term name the same last entry.
(invariant one_request ((n Node) (u Term) (i Index) (x Term) (j Index) (y Term))
  (=> (and (request_vote n u i x) (request_vote n u j y)) (and (= i j) (= x y))))
; A node that campaigned has voted for itself, and the entry that it named exists and is of an earlier term.
(invariant campaigned_in_term ((n Node) (t Term) (i Index) (x Term))
  (=> (and (campaigned n i x) (term n t)) (and (voted n n) (tlt x t) (term_log x i x))))
; A campaign has one last entry.
(invariant campaigned_with_one_log ((n Node) (i Index) (x Term) (j Index) (y Term))
  (=> (and (campaigned n i x) (campaigned n j y)) (and (= i j) (= x y))))
; If a node has requested votes in the term of its campaign, the request names the campaign's last entry.
(invariant campaigned_asks_once ((n Node) (t Term) (i Index) (x Term))
  (=> (and (campaigned n i x) (term n t) (asked n t)) (request_vote n t i x)))
; Unless a snapshot replaced it, a candidate's log still ends with the entry that it campaigned with.
(invariant candidate_log_frozen ((n Node) (i Index) (x Term))
  (=> (and (candidate n) (intact n) (campaigned n i x)) (last n i x)))
; If a snapshot that r's leader committed replaced the log of a candidate in t, then r <= t, and the candidate
; campaigned with a log that lacks the highest entry that r's leader committed.
(invariant candidate_lacks_committed ((n Node) (t Term) (i Index) (x Term) (r Term))
  (=> (and (candidate n) (replaced n r) (campaigned n i x) (term n t))
      (and (tle r t) (not (= (committed_to r) i0)) (not (and (ile (committed_to r) i) (term_log x (committed_to r) r))))))

; A node was elected in u exactly if u has started and the node is its `boss`.
(invariant elected_is_boss ((n Node) (u Term)) (= (elected n u) (and (started u) (= n (boss u)))))
; An elected node has requested votes in that term.
(invariant elected_asked ((n Node) (u Term)) (=> (elected n u) (asked n u)))
; A node that won a term is no longer a candidate in it.
(invariant elected_not_candidate ((n Node) (t Term)) (not (and (elected n t) (term n t) (candidate n))))
; The initial term has no leader.
(invariant term_zero_not_started () (not (started t0)))

; Let c be a successor of a configuration that the leader of u held when it was elected. Then c cannot elect a second
; leader in u: it was outdated in an earlier term, or each of its quorums contains a node that voted for this leader.
(invariant no_second_leader ((u Term) (p Configuration) (c Configuration) (q Quorum))
  (=> (and (started u) (holds u p) (ile (place p) (inherited u)) (follows p c) (quorum_of c q))
      (or (and (outdated c) (tlt (outdated_in c) u)) (exists ((m Node)) (and (member m q) (vote m u (boss u)))))))

; A term has at most one leader.
(theorem election_safety ((n Node) (m Node) (t Term)) (=> (and (elected n t) (elected m t)) (= n m)))
