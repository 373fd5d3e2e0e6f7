"""The grammar of generated Dockerfiles.

Each rule has alternatives that are separated by `` | ``, and refers to other rules as ``«name»``. The alternatives
after `` || `` are chosen rarely, because most of them make the build fail. ``¶`` is a line break, ``→`` a tab, and
``∅`` the empty text. The generator adds the rules ``stage`` and ``case``. All images and URLs are local.
"""

from hashlib import sha256

from support.builds.files import DOWNLOADS

RULES = {
    # Variables and quoting
    "name": "A | B | A | B | VERSION | DIR | lower | EMPTY || a.b | a-b | 1 | 12 | é | PATH | HOME | HTTP_PROXY",
    "text": r"""x | 1.2.3 | a/b/c.tar.gz | foofoo | /opt | é | a=b | a:b | #x | [x] | * | a\ b | \$A | \\ | \n
        || $ | ` | {""",
    "pattern": r"* | ? | *. | .* | o | foo | f*o | [a-f] | \/ | *\/ | $A | \* | ∅ || \x | \.",
    "variable": """$«name» | ${«name»} | ${«name»«default»«piece»} | ${«name»«trim»«pattern»} | $PATH
        | ${«name»/«pattern»/«text»} | ${«name»//«pattern»/«text»} | $TARGETARCH | $UNSET
        || ${«name»:?needed} | ${«name»?} | ${A | ${} | ${A:1:2} | ${A:=x} | ${#A} | ${A/x} | $$ | $(pwd) | ${A^^}""",
    "default": ":- | - | :+ | +",
    "trim": "# | ## | % | %%",
    "piece": r"""«text» | «text» | «variable» | «variable» | "«text» «variable»" | '«text» $A' | "" | "it's"
        | "a\"b" || it's | "open""",
    "word": "«piece» | «piece» | «piece»«piece»",
    "pairs": """«name»=«word» | «name»=«word» «name»=«word» | «name» «word»  «word» | «name»= | "a b"=«word»
        | «name» = «word» || «name» | =x | A=1 B | $A=1 | A=1 # comment""",
    "arguments": """«name» | «name»=«word» | «name»=«word» | «name»=«word» «name»=«word»
        | «name»=«word» # it's a comment
        | TARGETARCH | TARGETPLATFORM BUILDOS TARGETVARIANT | TARGETSTAGE TARGETOSVERSION | «name» «text»
        || A = 1 | "A"=1 | $A""",
    # Instructions that change the configuration
    "setting": """ENV «pairs» | ENV «pairs» | LABEL «pairs» | ARG «arguments» | ARG «arguments» | CMD «command»
        | ENTRYPOINT «command» | EXPOSE «port» | EXPOSE «port» «port» | VOLUME «volumes» | USER «owner»
        | WORKDIR «workdir» | WORKDIR «workdir» | STOPSIGNAL «signal» | HEALTHCHECK «health» | SHELL «shell»
        | MAINTAINER «word» <a@example.com> | ONBUILD «trigger» || COPPY a b | ENV | USER | ENV --flag A=1""",
    "trigger": "«setting» | «copy» | «run» || FROM base | ∅",
    "command": r"""["a", "b c"] | [ "$A", "é\t\"\u0001" ] | echo  «word» | [] | [""] | ['a'] | ["a",] | ["a"] # comment
        | ∅ | [ -f x ] && y | -- x || [1] | --help | [["a"]] | ["\x"]""",
    "port": """80 | 9 | 53/udp | 443/TCP | 8000-8002 | 80:8080 | ${UNSET:-81} | $UNSET | "82" | 083 | 0 | 1/sctp | 84/
        | 127.0.0.1:1:2 || 70000 | http | 80,81 | 9-1 | 80/x | x:80 | 1-2:3-5 | # | [80] | "1 2" | 80- | +80""",
    "volumes": """/data | /a /b/ | ["/a", " /b c"] | data | /«word» | [/a] | ['/a'] | "/q" | /tmp
        || [] | [""] | $UNSET | "/a b" | ["/a",]""",
    "workdir": """/app | /app | /app/ | sub | ../up | . | / | /srv/new | /var/run/x | "/a b" | /a b | /a/../b//c | $DIR
        | /w«variable» | ~/x | /home/app | /var/gone || /etc/motd | /etc/motd/x""",
    "signal": "SIGTERM | 9 | quit | SIGRTMIN+3 | ${UNSET:-HUP} || 0 | 99 | -1 | SIGNOPE | RTMIN+20 | CLD",
    "health": """NONE | none | «check»CMD true | «check»«check»CMD ["a", "b"] | «check»cmd «command»
        || NONE x | «check»NONE | true""",
    "check": """∅ | --interval=«duration» ∅ | --timeout=«duration» ∅ | --start-period=«duration» ∅
        | --start-interval=«duration» ∅ | --retries=3 ∅ | --retries=0 ∅ | --retries=40 ∅
        || --retries=-1 ∅ | --retries ∅""",
    "duration": '5s | 90s | 1h | 1.5s | 300ms | 0 | "2m" | ∅ || 5 | 1us | -1s | $A',
    "shell": """["/bin/sh", "-ec"] | ["sh", "-c"] | ["env", "S=1", "sh", "-c"] || [] | sh -c | ["/missing"]""",
    # COPY and ADD
    "owner": """app | app:staff | 1000 | 5:6 | root | app:7 | 5:staff | root:root | ${UNSET:-app} | "app" | $UNSET
        || nobody | app:nogroup | nobody:staff | app: | :staff | 5: | 1:2:3""",
    "mode": """755 | 0644 | 600 | 4755 | 1777 | 0 | +x | u=rwX,go=rX | a-w | g+s | o= | g=u | ${UNSET:-750}
        || 888 | 17777 | rwx | 0000755""",
    "filter": """*.txt | **/*.txt | lib | lib/ | **/lib | src | src/lib | * | ** | */*.py | !a.txt | !**/*.py | !src/lib
        | !lib/deep | /docs | ./conf | .* | [ab].txt | [!a].txt | [^a].txt | **.md | src/** | *link | Dockerfile
        | ${UNSET:-a.txt} || [ | !""",
    "flag": """--chown=«owner» | --chown=«owner» | --chmod=«mode» | --link | --exclude=«filter»
        | --chown=«owner» --chmod=«mode» | --link --chown=«owner» | --link --chmod=«mode» | --link=False
        | --exclude=«filter» --exclude=«filter» | --chown=nobody
        || --parents | --link= | --link=1 | --chown | --Chown=1 | --link --link | -- | --unpack | --from=""",
    "flags": "∅ | «flag» ∅",
    "source": r"""a.txt | b.txt | run.sh | . | ./ | src | src/ | src/. | docs | conf | empty | src/lib | /src/main.py
        | ../a.txt | src/../b.txt | file-link | dir-link | dir-link/util.py | absolute-link | src/up | "a.txt" | ü.txt
        | ${UNSET:-docs} | a.txt/ | pkg.tar | «glob» | «glob» | «glob» | «glob» | «glob» | «glob» | «glob» | «glob»
        || missing | broken | "my file" | my\ file | $UNSET | dir-link/../a.txt | missing/../a.txt | «url»""",
    "glob": r"""* | *.txt | package*.json | src/* | src/** | **/*.txt | */lib | src/**/*.py | ?.txt | [ab].txt
        | [!a].txt
        | [^a].txt | x[[]1].txt | x[1].txt | none* | .* | *-link | dir-link/* | */util.py | d*/ | my?file | empty/*
        || missing/* | [ | [b-a].txt | a.txt/* | x\\[1].txt | src/*/../a.txt""",
    "target": """/out/ | /out/ | /out | . | ./ | /app | /app/ | new/deep/ | /new/deep/name | /tmp | /srv | /srv/new/
        | /home/app/ | /var/run | /var/run/x/ | /var/gone | /out/. | ../ | "/quoted/" | /t«variable»/ | /tmp/x/..
        || /etc/motd | /etc/issue | /etc/motd/ | $UNSET | "/a b/" | / | /out/ # comment | ∅""",
    "staged": """/etc/motd | etc/issue | /srv | /srv/* | /home | /etc/p* | /tmp/ | /ou* | /ap[p] | /var | /var/run
        || /out | /var/gone | /var/*""",
    "archive": "pkg.tar | pkg.tgz | dot.tar.bz2 | lib.tar.xz | plain.gz | *.t?? | pkg.tar a.txt | dot.tar.bz2 a.txt",
    "url": "«server»/file.txt | «server»/pkg.tgz | «server»/file.txt?x=1 | «server»/ || «server»/missing",
    "server": "http://127.0.0.1:8000",
    "checksum": f"sha256:{sha256(DOWNLOADS['file.txt'].content).hexdigest()} || sha256:{'0' * 64} | abc",
    "ref": "∅ | #main | #v1 | #main:sub || #missing",
    "copy": """COPY «flags»«source» «target» | COPY «flags»«source» «target» | COPY «flags»«glob» «target»
        | COPY «flags»«source» «source» «target» | COPY «flags»["my file", "«source»", "/a b/"] | COPY «flags». /all
        | COPY --from=«stage» «flags»«staged» «target» | COPY --from=«stage» «flags»«staged» «target»
        | COPY «flags»«document» «target»¶«body»¶EOF | «add» | «add» | «add»
        || COPY --from=$A a b | COPY --from=9 a b | COPY a.txt <<EOF¶EOF""",
    "add": """ADD «flags»«source» «target» | ADD «flags»«archive» «target» | ADD «flags»«archive» «target»
        | ADD «flags»«url» «target» | ADD --unpack=false «archive» «target» | ADD --unpack «url» «source» «target»
        | ADD --checksum=«checksum» «server»/file.txt «target» | ADD «flags»git://127.0.0.1/repo.git«ref» «target»
        | ADD <<one.txt a.txt <<-"2" «target»¶«body»¶one.txt¶«body»¶→2
        || ADD --checksum=«checksum» a.txt / | ADD --keep-git-dir a.txt / | ADD --from=base a b""",
    # Here-documents and RUN
    "document": r"""<<EOF | <<EOF | <<-EOF | <<"EOF" | <<'EOF' | <<-'EOF' | <<E"O"F | <<\EOF
        || << EOF | <<- EOF | <<END""",
    "body": r"""plain | →tab $A¶¶# comment | "$A" '${B:-x}' it's | a\nb \$A \\ \"c | one \¶two | ∅ EOF
        | →→${VERSION}""",
    "script": """echo "$A" '$B' $VERSION >>/tmp/echo | env|grep -v -e ^OTEL -e ^TRACE|sort >/tmp/env
        | (id; pwd; umask) >/tmp/id
        | mkdir -p /tmp/d/e && ln -sf e /tmp/d/l | rm -rf /srv/lib /out /etc/motd | rm -rf /srv; mkdir /srv | true
        | echo >/tmp/f; ln -f /tmp/f /tmp/g; chmod 4711 /tmp/f | chown -R 3:4 /srv | mv /home /moved | mkfifo /tmp/p$$
        | echo "a << b" $((1<<2)) >/tmp/shift # comment | touch here || false | ∅ | echo $((1 << 2))""",
    "mount": """target=/m | type=bind,source=src,target=/m | type=bind,src=a.txt,dst=/m | source=dir-link,target=/m,rw
        | from=«stage»,source=/srv,target=/m | type=tmpfs,target=/m | type=tmpfs,destination=/m/n,size=1m
        | type=cache,id=«case»,target=/m | type=cache,id=«case»u,target=/m,uid=1000,gid=5,mode=0700
        | type=cache,id=«case»,sharing=locked,target=${UNSET:-/m}
        | type=cache,id=«case»f,from=base,source=/srv,target=/m
        | type=secret,id=token,target=/m | type=secret,id=token,dst=/m/s,uid=1000,mode=0440 | type=secret,id=token,env=S
        | type=secret,id=absent,target=/m | type=secret,id=token | type=ssh | Type=TMPFS,target="/m"
        || type=secret,id=absent,required | type=ssh,required=true | type=nfs,target=/m | type=cache
        | source=no,target=/m""",
    "option": """∅ | ∅ | ∅ | ∅ | ,ro | ,rw | ,readonly=false
        || ,id=x«case» | ,uid=1 | ,sharing=shared | ,size=1k | ,x=1 | , | ,ro=yes | ,required | ,target""",
    "probe": "(find /m /run/secrets -exec stat -c '%n %a %u:%g' {} +|sort; cat /m; touch /m; echo $? $S) >>/tmp/m 2>&-",
    "run": """RUN «script» | RUN «script» | RUN ["touch", "/tmp/$A"] | RUN --mount=«mount»«option» «probe»
        | RUN --mount=«mount»«option» «probe» | RUN --network=none ls /sys/class/net/lo >/tmp/net
        | RUN «document»¶«script»¶→«script»¶EOF | RUN cat «document» >/tmp/doc¶«body»¶EOF
        | RUN cat >/tmp/doc << 'EOF'¶«body»¶EOF | RUN <<PROGRAM¶#!/bin/sh¶echo $0 $S >/tmp/name¶PROGRAM
        | RUN cat <<A >/tmp/a && cat <<-B >/tmp/b¶«body»¶A¶«body»¶→B
        || RUN [] | RUN ["missing"] | RUN --network=x true | RUN --security=sandbox true | RUN --security=insecure true
        | RUN cat <<EOF>/tmp/doc¶text¶EOF | RUN cat<<EOF¶text¶EOF | RUN --network=default true""",
    # The rest of the file, and the options of the build
    "instruction": "«setting» | «setting» | «setting» | «copy» | «copy» | «copy» | «run»",
    "image": """base | base | base | base:latest | ${UNSET:-base} | "base" | configured
        || scratch | $UNSET | Base | base x""",
    "platform": """∅ | ∅ | ∅ | --platform=$BUILDPLATFORM ∅ | --platform=linux/${TARGETARCH} ∅
        || --platform=$UNSET ∅ | --platform=linux ∅ | --platform=$TARGETARCH ∅""",
    "header": r"""∅ | ∅ | # comment | ARG «arguments» | ARG A=a/b/c.tar.gz B=foofoo¶ARG «arguments» | # escape=\
        | #check=skip=all
        || # escape=` | # escape=x | ENV A=1 | # escape=\¶# escape=\ | # comment¶# escape=x""",
    "blank": r"∅  ∅ | → | ∅ \¶ | ∅ \ ¶    ∅ | ∅ \¶# comment¶→ | ∅ \¶¶ ∅",
    "build option": """--build-arg=A=given | --build-arg=B=two words | --build-arg=VERSION= | --build-arg=DIR=/given
        | --build-arg=http_proxy=http://127.0.0.1:1 | --label=A=$given | --no-cache | --build-arg=TARGETOS=other""",
}

LAYER_RULES = {
    "owner": "app | app:staff | web | 5:6 | root",
    "flags": """∅ | ∅ | ∅ | --chown=«owner» ∅ | --chown=«owner» ∅ | --chmod=750 ∅ | --chown=«owner» --chmod=2775 ∅
        | --link ∅ | --link --chown=5:6 ∅""",
    "directory": """/tmp | /tmp/new/deep | /home | /home/app | /home/app/.cache | /home/app/project | /home/web
        | /home/web/site | /srv | /srv/lib | /srv/new | /app | /app/lib""",
    "file": """/etc/motd | /home/app/.profile | /home/web/ping | /home/web/site/one | /home/web/site/two | /srv/lib/old
        | «directory»/a.txt""",
    "path": "«directory» | «file»",
    "source": "a.txt | run.sh | *.txt | src | docs | empty | dir-link | marked | marked/noted",
    # BuildKit overlooks a file that only gets a hard link or a user's attribute, so these commands also touch it.
    "change": """mkdir -p «directory» | p=«directory»/a.txt; «write» | p=«file»; «write» | touch «file»
        | rm -rf «path»
        | d=«directory»; rm -rf $d; mkdir -p $d/lib $d/site | rm -rf «directory»/* | chmod «permissions» «path»
        | p=«file»; touch -c $p; ln $p «directory»/hard | ln -s «file» «directory»/soft | mkfifo «directory»/pipe
        | p=«path»; touch -c $p; setfattr -n user.added -v 1 $p | setcap cap_chown+ep «file»
        | chmod -R g+w «directory»""",
    # In a user namespace, the kernel clears the setuid bit of a file even if root writes to it.
    "write": "chmod ug-s $p; echo more >>$p",
    "permissions": "700 | 755 | 1777 | 2750 | 4711",
    "move": "mv «file» «directory»/renamed | mv «directory» /moved | sed -i s/e/E/ «file»",
    "chown": """chown -h «owner» «path» | chown -R «owner» «directory» | cp -a «directory» /copied
        | chgrp staff «path» | mkdir -p /unpacked; tar -c «directory»|tar -x -C /unpacked
        | «open directory»; «switch» '«creation»; «creation»'; cd /""",
    "open directory": "rm -rf /open; mkdir -m «open mode» /open; chgrp staff /open; cd /open",
    "open mode": "777 | 2777",
    "switch": "su app -c | gosu web sh -c | gosu 5:6 sh -c",
    "creation": """mkdir -p a/b | echo new >a.txt | echo new >b.txt; mv b.txt a.txt | ln -sf a.txt soft | mkfifo pipe
        | cp -a /etc/passwd . | touch a.txt; ln -f a.txt hard""",
    "script": "«change»; «change»; «change»; true",
    "container's script": "«script» | «chown»; «script» | «move»; «script»",
    "user's script": "mkdir -p /mine/a/b | echo new >/mine/a.txt | ln -sf a.txt /mine/soft",
    "step": """COPY «flags»«source» «directory»/ | COPY «flags»«source» «directory»/ | COPY «flags»a.txt «file»
        | ADD «flags»«archive» «directory»/ | COPY --from=base «flags»«staged» «directory»/ | WORKDIR «directory»
        | USER «owner»¶WORKDIR «directory»/work¶USER root | COPY «flags»<<EOF «directory»/text¶text¶EOF
        | COPY a.txt /var/run/app/ | RUN «script» | RUN «script» | «step with owners» | «step with owners»""",
    "step with owners": """RUN «move»; «script» | RUN «chown»; «script» | RUN «script»; «chown»; «move»; true
        | COPY --chown=app empty /mine¶USER app¶RUN «user's script»¶USER root""",
    "archive": "pkg.tar | pkg.tgz | lib.tar.xz | marked.tar",
    "staged": "/home | /home/app | /home/web | /home/web/ping | /srv | /etc/motd",
    "steps": "«step»¶«step»¶«step»",
    "dockerfile": """FROM base¶«steps»¶«steps»
        | FROM base AS first¶«steps»¶WORKDIR /home¶FROM base¶COPY --from=first «flags»/home «directory»/¶«steps»""",
}
"""The grammar of valid Dockerfiles in which every step changes files, mostly below directories of other users."""
